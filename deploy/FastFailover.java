import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.ByteArrayOutputStream;
import java.io.File;
import java.io.FilterInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.lang.reflect.Field;
import java.net.ConnectException;
import java.net.Inet4Address;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.NetworkInterface;
import java.net.Socket;
import java.net.SocketException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.channels.SocketChannel;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.net.ssl.SSLSocket;
import javax.security.sasl.SaslException;
import org.apache.jute.BinaryInputArchive;
import org.apache.jute.BinaryOutputArchive;
import org.apache.jute.OutputArchive;
import org.apache.zookeeper.Version;
import org.apache.zookeeper.common.QuorumX509Util;
import org.apache.zookeeper.common.X509Exception;
import org.apache.zookeeper.metrics.MetricsContext;
import org.apache.zookeeper.server.DataNode;
import org.apache.zookeeper.server.DataTree;
import org.apache.zookeeper.server.ServerMetrics; // If this does not compile: FastFailover needs ZooKeeper 3.8 or 3.9.
import org.apache.zookeeper.server.ZKDatabase;
import org.apache.zookeeper.server.ZooKeeperServer;
import org.apache.zookeeper.server.persistence.FileTxnSnapLog;
import org.apache.zookeeper.server.persistence.SnapStream;
import org.apache.zookeeper.server.persistence.Util;
import org.apache.zookeeper.server.quorum.Election;
import org.apache.zookeeper.server.quorum.FastLeaderElection;
import org.apache.zookeeper.server.quorum.FastLeaderElection.Notification;
import org.apache.zookeeper.server.quorum.Leader;
import org.apache.zookeeper.server.quorum.LeaderZooKeeperServer;
import org.apache.zookeeper.server.quorum.Learner;
import org.apache.zookeeper.server.quorum.QuorumPeer;
import org.apache.zookeeper.server.quorum.QuorumPeerMain;

/**
 * Starts a ZooKeeper server that replaces a silent leader quickly, tolerates slow disks and paces its snapshots.
 *
 * <ul>
 * <li>ZooKeeper uses {@code syncLimit} both for silence and for a follower's fsync. This launcher raises it to at least
 *     10 s, and detects silence after {@code silenceLimit} ticks (5 unless zoo.cfg sets it).
 * <li>If zoo.cfg sets {@code hostProbePort}, a {@link HostWatch} detects the loss of the leader's host sooner.
 * <li>{@link Votes} ends an election without waiting for the lost leader's vote.
 * <li>A {@link Pacer} spreads out each periodic snapshot, unless zoo.cfg sets {@code paceSnapshots=false}.
 * <li>{@link Routes} tells {@code bequest doctor} whether this server could follow each of the others.
 * </ul>
 *
 * <p>It runs ZooKeeper's own jars, but overrides methods of their classes and replaces three private fields: the queue
 * of an election's votes, a follower's stream from its leader, and the source of TLS sockets. Messages and files keep
 * their formats, so servers with and without it can form an ensemble. See docs/reference/zookeeper.md.
 */
public final class FastFailover {
    private static final int DISK_TIMEOUT_MS = 10_000;
    private static final List<String> SETTINGS = List.of("silenceLimit", "hostProbePort", "paceSnapshots");

    private FastFailover() {
    }

    /** Takes the path of zoo.cfg, or {@code --check} to test only whether this ZooKeeper release is supported. */
    public static void main(String[] arguments) {
        if (arguments.length != 1) {
            exit("usage: java -cp ZOOKEEPER_JARS FastFailover.java ZOO_CFG|--check");
        }
        String version = Version.getFullVersion().split("[-,]")[0];
        if (!version.matches("3\\.[89]\\..*")) {
            exit("ZooKeeper " + version + " is not supported: use 3.8 or 3.9, or start "
                + "org.apache.zookeeper.server.quorum.QuorumPeerMain with the same zoo.cfg");
        }
        if (!arguments[0].equals("--check")) {
            new Server().run(arguments);
        }
    }

    private static void exit(String message) {
        System.err.println("FastFailover: " + message);
        System.exit(2);
    }

    /** Reads a setting. ZooKeeper turns the unknown keys of zoo.cfg into system properties. */
    private static int setting(String name, int fallback, int min, int max, String unit) {
        String value = System.getProperty("zookeeper." + name, String.valueOf(fallback));
        if (!value.matches("[0-9]{1,5}") || Integer.parseInt(value) < min || Integer.parseInt(value) > max) {
            exit("invalid " + name + "=" + value + ": use " + min + " to " + max + unit);
        }
        return Integer.parseInt(value);
    }

    private static boolean isEnabled(String name) {
        String value = System.getProperty("zookeeper." + name, "true");
        if (!value.matches("(?i)true|false")) {
            exit("invalid " + name + "=" + value + ": use true or false");
        }
        return Boolean.parseBoolean(value);
    }

    /** ZooKeeper accepts any key, so only a key that resembles one of the launcher's is known to be a mistake. */
    private static void refuseMisspellings() {
        for (String property : System.getProperties().stringPropertyNames()) {
            String letters = property.toLowerCase(Locale.ROOT).replaceAll("zookeeper|fastfailover|[^a-z]", "");
            for (String name : SETTINGS) {
                if (!property.equals("zookeeper." + name) && resembles(letters, name.toLowerCase(Locale.ROOT), 2)) {
                    exit("unknown setting " + property.replaceFirst("^zookeeper\\.", "") + ": write " + name
                        + " in zoo.cfg");
                }
            }
        }
    }

    /** Whether the words differ by at most so many inserted, deleted or replaced letters. */
    private static boolean resembles(String a, String b, int edits) {
        if (edits < 0 || a.isEmpty() || b.isEmpty()) {
            return a.length() + b.length() <= edits;
        }
        return resembles(a.substring(1), b.substring(1), a.charAt(0) == b.charAt(0) ? edits : edits - 1)
            || resembles(a.substring(1), b, edits - 1) || resembles(a, b.substring(1), edits - 1);
    }

    private static Field privateField(Class<?> type, String name) throws NoSuchFieldException {
        Field field = type.getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }

    private static final class Server extends QuorumPeerMain {
        void run(String[] arguments) {
            try {
                initializeAndRun(arguments);
            } catch (FileTxnSnapLog.DatadirException error) {
                // ZooKeeper's message advises creating the missing directory, which can lose acknowledged writes.
                exit(error.getMessage().split(", automatic")[0] + ". If a disk was lost, empty the other one before "
                    + "you create version-2 on both: see \"Replace a disk\" in docs/guides/three-hosts.md");
            } catch (Exception | LinkageError error) {
                error.printStackTrace();
                exit("cannot run the server: " + error);
            }
            System.exit(0);
        }

        @Override
        protected QuorumPeer getQuorumPeer() throws SaslException {
            refuseMisspellings();
            return new Peer(setting("silenceLimit", 5, 2, 9999, " ticks"),
                setting("hostProbePort", 0, 0, 65_535, ", where 0 disables the probes"));
        }
    }

    private static final class Peer extends QuorumPeer {
        private final int silenceLimit;
        private final int probePort;
        private long ownId;
        private volatile long previousLeader = -1;
        private volatile HostWatch watch;
        private volatile boolean hasFallenBack;
        private volatile Epoch epoch;

        Peer(int silenceLimit, int probePort) throws SaslException {
            this.silenceLimit = silenceLimit;
            this.probePort = probePort;
            try {
                privateField(QuorumPeer.class, "x509Util").set(this, new UndelayedTls());
            } catch (ReflectiveOperationException | RuntimeException error) {
                fallBack("a TLS handshake with a new leader takes longer", error);
            }
        }

        /** The getter's name differs between releases. */
        @Override
        public void setMyid(long id) {
            super.setMyid(id);
            ownId = id;
        }

        @Override
        public void setZKDatabase(ZKDatabase database) {
            super.setZKDatabase(!isEnabled("paceSnapshots") ? database : new ZKDatabase(getTxnFactory()) {
                @Override
                public DataTree createDataTree() {
                    return new PacedTree(Peer.this);
                }
            });
        }

        @Override
        public void shutdown() {
            endEpoch();
            super.shutdown();
        }

        private void endEpoch() {
            if (epoch != null) {
                epoch.end.countDown();
            }
        }

        private int silenceTimeoutMs() {
            return silenceLimit * getTickTime();
        }

        @Override
        public synchronized void start() {
            setSyncLimit(Math.max(Math.max(getSyncLimit(), silenceLimit), (DISK_TIMEOUT_MS - 1) / getTickTime() + 1));
            // `bequest doctor` reads these from mntr.
            MetricsContext metrics = ServerMetrics.getMetrics().getMetricsProvider().getRootContext();
            metrics.registerGauge("silence_timeout_ms", this::silenceTimeoutMs);
            metrics.registerGauge("host_probe_port", () -> watch != null && watch.isActive() ? probePort : 0);
            metrics.registerGauge("host_timeout_ms", () -> watch == null ? 0 : watch.provenTimeoutMs());
            metrics.registerGauge("launcher_fallback", () -> hasFallenBack ? 1 : 0);
            // `bequest-setup --secure` reads these, and the doctor the second.
            metrics.registerGauge("quorum_tls", () -> isSslQuorum() ? 1 : 0);
            metrics.registerGauge("quorum_plaintext", () -> !isSslQuorum() || shouldUsePortUnification() ? 1 : 0);
            super.start();
            new Routes(this, metrics).start();
        }

        /** Shortens a follower's read timeout. Before this phase, a leader may be silent because it is in an fsync. */
        @Override
        public void setZabState(ZabState state) {
            super.setZabState(state);
            endEpoch();
            if (state != ZabState.BROADCAST) {
                return;
            }
            epoch = new Epoch(getActiveServer());
            previousLeader = getLeaderId();
            if (follower != null) {
                try {
                    follower.getSocket().setSoTimeout(silenceTimeoutMs());
                    // Otherwise, closing a TLS socket waits for a writer that the silent leader has blocked.
                    follower.getSocket().setSoLinger(true, 0);
                    watchHost(follower);
                } catch (SocketException error) {
                    // The caller starts an election, as for any broken connection.
                    throw new UncheckedIOException(error);
                }
            }
        }

        private void watchHost(Learner learner) throws SocketException {
            Socket socket = learner.getSocket();
            InetSocketAddress target = new InetSocketAddress(socket.getInetAddress(), probePort);
            if (probePort == 0 || target.getAddress().isLoopbackAddress()
                || NetworkInterface.getByInetAddress(target.getAddress()) != null) {
                return;
            }
            try {
                // This thread is the only reader, so it can replace the stream between two packets.
                Field archive = privateField(Learner.class, "leaderIs");
                Object stream = privateField(BinaryInputArchive.class, "in").get(archive.get(learner));
                HostWatch next = new HostWatch(socket, target, getTickTime() / 2, silenceTimeoutMs());
                archive.set(learner, BinaryInputArchive.getArchive(next.observe((InputStream) stream)));
                watch = next;
                next.start();
            } catch (ReflectiveOperationException | RuntimeException error) {
                fallBack("a lost host is noticed only after silenceLimit", error);
            }
        }

        @Override
        protected Election createElectionAlgorithm(int type) {
            Election election = super.createElectionAlgorithm(type);
            try {
                // A vote that is left in the old queue counts as lost, and the election repeats it.
                Votes votes = new Votes(this, (FastLeaderElection) election);
                privateField(FastLeaderElection.class, "recvqueue").set(election, votes);
            } catch (ReflectiveOperationException | RuntimeException error) {
                fallBack("elections take 200 ms longer", error);
            }
            return election;
        }

        private void fallBack(String effect, Exception cause) {
            hasFallenBack = true;
            System.err.println("FastFailover: " + effect + ", because this ZooKeeper release has changed: " + cause);
        }

        /**
         * Makes an isolated leader step down soon, but only after the others have elected a new one. If it can send but
         * not receive, an earlier vote for itself would win. Followers answer its pings without using their disks.
         */
        @Override
        protected Leader makeLeader(FileTxnSnapLog log) throws IOException {
            return new Leader(this, new LeaderZooKeeperServer(log, this, getZkDb())) {
                @Override
                public int getTickOfNextAckDeadline() {
                    return getCurrentTick() + 4 * silenceLimit;
                }
            };
        }
    }

    /** ZooKeeper sets TCP_NODELAY only after a follower's handshake, which would wait for delayed acknowledgements. */
    private static final class UndelayedTls extends QuorumX509Util {
        @Override
        public SSLSocket createSSLSocket() throws X509Exception, IOException {
            SSLSocket socket = super.createSSLSocket();
            socket.setTcpNoDelay(true);
            return socket;
        }
    }

    /** The time for which a server serves between two elections. */
    private static final class Epoch {
        private final CountDownLatch end = new CountDownLatch(1);
        private final ZooKeeperServer server;
        private final long firstZxid;

        Epoch(ZooKeeperServer server) {
            this.server = server;
            firstZxid = server.getLastProcessedZxid();
        }
    }

    /** Paces periodic snapshots. A new leader's snapshot and the copy for a joining server run on other threads. */
    private static final class PacedTree extends DataTree {
        private final Peer peer;
        private final ThreadLocal<Pacer> pacers = new ThreadLocal<>();
        /** The next snapshot then runs at full speed, so that repeated interruptions cannot prevent all of them. */
        private volatile boolean wasAbandoned;

        PacedTree(Peer peer) {
            this.peer = peer;
        }

        @Override
        public void serialize(OutputArchive archive, String tag) throws IOException {
            if (!Thread.currentThread().getName().equals("Snapshot Thread")) {
                super.serialize(archive, tag);
                return;
            }
            try (Pacer pacer = wasAbandoned ? null : Pacer.open(this, peer.epoch)) {
                pacers.set(pacer);
                wasAbandoned = true;
                super.serialize(archive, tag);
                wasAbandoned = false;
            }
        }

        /** ZooKeeper passes a copy of the znode, and holds no znode's lock. */
        @Override
        public void serializeNodeData(OutputArchive archive, String path, DataNode node) throws IOException {
            super.serializeNodeData(archive, path, node);
            Pacer pacer = pacers.get();
            if (pacer != null) {
                pacer.wrote(path.length() + (node.getData() == null ? 0 : node.getData().length));
            }
        }
    }

    /**
     * Syncs a snapshot's file and pauses after each MiB. Otherwise the kernel flushes the whole file at once, and every
     * fsync on that disk waits for it.
     *
     * <p>The snapshot must end before the next one is due. It therefore pauses only while it is further along than the
     * log, and also stops syncing once the log is nearly long enough for the next one.
     *
     * <p>An election abandons it, because a new leader would wait for it. That leaves an incomplete file, as a crash
     * does, which ZooKeeper skips when it starts and does not count when it purges.
     */
    private static final class Pacer implements AutoCloseable {
        private static final int STEP_BYTES = 1 << 20;
        private static final int PAUSE_FACTOR = 5;
        private static final long PAUSE_NANOS_MAX = MILLISECONDS.toNanos(40);
        /** The share of snapCount and snapSizeLimitInKb within which it should end. The next can start at half. */
        private static final double ROOM = 0.45;
        /** Time uses up the room too, or slow syncs could stretch a snapshot without limit. */
        private static final double ROOM_NANOS = 60e9;

        private final DataTree tree;
        private final Epoch epoch;
        private final FileChannel file;
        private final byte[] acls;
        private final long startedAt = System.nanoTime();
        private long written;
        private long synced;
        private long resumedAt = startedAt;
        private double usedRoom;

        private Pacer(DataTree tree, Epoch epoch, FileChannel file) throws IOException {
            this.tree = tree;
            this.epoch = epoch;
            this.file = file;
            acls = currentAcls();
        }

        /** Returns null if the snapshot that this thread has begun must run at full speed. */
        static Pacer open(DataTree tree, Epoch epoch) throws IOException {
            // ZooKeeper 3.9.0 to 3.9.3 hold the server's lock, which an election and a client's sync() also need.
            if (epoch == null || epoch.end.getCount() == 0 || Thread.holdsLock(epoch.server)) {
                return null;
            }
            // ZooKeeper takes an incomplete compressed file for a valid one, and may purge the last complete one.
            if (SnapStream.getStreamMode() != SnapStream.StreamMode.CHECKED) {
                return null;
            }
            File file = epoch.server.getTxnLogFactory().findNRecentSnapshots(1).get(0);
            // Such a file may overwrite the copy that the leader has sent, which this server's log cannot replace.
            if (Util.getZxidFromName(file.getName(), "snapshot") <= epoch.firstZxid) {
                return null;
            }
            return new Pacer(tree, epoch, FileChannel.open(file.toPath()));
        }

        void wrote(int bytes) throws IOException {
            written += bytes;
            if (written - synced < STEP_BYTES) {
                return;
            }
            synced = written;
            await(0);
            usedRoom = Math.max(usedRoom, (System.nanoTime() - startedAt) / ROOM_NANOS);
            measureLog();
            if (usedRoom < 1) {
                file.force(false);
                if (written >= usedRoom * tree.cachedApproximateDataSize()) {
                    await(Math.min(PAUSE_FACTOR * (System.nanoTime() - resumedAt), PAUSE_NANOS_MAX));
                }
            }
            // The file begins with the ACLs, and ZooKeeper may fail to load a znode with a newer one.
            if (!Arrays.equals(acls, currentAcls())) {
                throw abandoned("the set of ACLs has changed");
            }
            resumedAt = System.nanoTime();
        }

        private byte[] currentAcls() throws IOException {
            ByteArrayOutputStream bytes = new ByteArrayOutputStream();
            tree.serializeAcls(BinaryOutputArchive.getArchive(bytes));
            return bytes.toByteArray();
        }

        /** ZooKeeper restarts both counts whenever a snapshot is due. */
        private void measureLog() {
            ZKDatabase log = epoch.server.getZKDatabase();
            usedRoom = Math.max(usedRoom, log.getTxnCount() / (ROOM * ZooKeeperServer.getSnapCount()));
            // The size is read under the log's lock, which is held during each fsync.
            if (usedRoom < 1 && ZooKeeperServer.getSnapSizeInBytes() > 0) {
                usedRoom = Math.max(usedRoom, log.getTxnSize() / (ROOM * ZooKeeperServer.getSnapSizeInBytes()));
            }
        }

        private void await(long nanos) {
            try {
                if (epoch.end.await(nanos, TimeUnit.NANOSECONDS)) {
                    throw abandoned("this server has stopped serving");
                }
            } catch (InterruptedException error) {
                throw abandoned("it was interrupted");
            }
        }

        /** ZooKeeper logs this as a warning. It would exit on an IOException. */
        private static CancellationException abandoned(String cause) {
            return new CancellationException("FastFailover: abandoned a snapshot because " + cause
                + "; the previous snapshot and the log still hold all data");
        }

        @Override
        public void close() throws IOException {
            file.close();
        }
    }

    /**
     * Tells a lost host from a paused JVM, and closes the connection to the leader if its host is lost.
     *
     * <p>When a ping is overdue, it dials a port of the leader's host on which nothing listens. The kernel refuses such
     * a connection even while the JVM is paused, and a lost host does not answer. Routine probes show that no firewall
     * drops them, and time the round trip. Time is counted in steps of this thread, so its own pauses do not count.
     */
    private static final class HostWatch extends Thread {
        private static final int STEP_MS = 10;
        private static final int ROUTINE_STEPS = 50;
        /**
         * The probes in each step of a burst. It starts small, in case a firewall limits their rate. With 20 % packet
         * loss in each direction, all twelve fail once in 200,000 times.
         */
        private static final int[] BURST = {1, 4, 7};
        private static final long SUSPENSION_NANOS = TimeUnit.HOURS.toNanos(1);
        /** After a false alarm, this server relies on silenceLimit until then, whichever server leads. */
        private static volatile long suspendedUntil = System.nanoTime();

        private final Socket socket;
        private final InetSocketAddress target;
        private final int overdueSteps;
        private final int silenceTimeoutMs;
        private final AtomicBoolean hasRead = new AtomicBoolean();
        private final List<SocketChannel> burst = new ArrayList<>();
        private final List<SocketChannel> routine = new ArrayList<>();
        /** How many steps the last routine probes took. */
        private final int[] roundTrips = new int[4];
        /** The silence that counts as a lost host, or 0 while the probes prove nothing. */
        private volatile int timeoutMs;
        /** The first routine probe has had its time. */
        private volatile boolean hasTestedRoute;
        /** The last answered probe was accepted. A sidecar proxy on this host would also do that for a lost host. */
        private volatile boolean isAccepted;

        HostWatch(Socket socket, InetSocketAddress target, int pingIntervalMs, int silenceTimeoutMs) {
            super("HostWatch");
            setDaemon(true);
            this.socket = socket;
            this.target = target;
            this.overdueSteps = pingIntervalMs / STEP_MS + 1;
            this.silenceTimeoutMs = silenceTimeoutMs;
        }

        /** Any byte from the leader shows that its host is up, also in the middle of a large packet. */
        InputStream observe(InputStream stream) {
            return new FilterInputStream(stream) {
                @Override
                public int read(byte[] bytes, int offset, int length) throws IOException {
                    int count = super.read(bytes, offset, length);
                    hasRead.lazySet(true);
                    return count;
                }
            };
        }

        boolean isActive() {
            return isAlive() && hasTestedRoute && System.nanoTime() - suspendedUntil >= 0;
        }

        int provenTimeoutMs() {
            return isActive() && !isAccepted ? timeoutMs : 0;
        }

        @Override
        public void run() {
            try {
                try {
                    int silentMs = awaitLoss();
                    if (silentMs > 0) {
                        System.err.println("FastFailover: the leader's host " + target + " has been silent for "
                            + silentMs + " ms");
                        socket.close();
                        checkAlarm(silentMs);
                    }
                } finally {
                    closeAll(burst);
                    closeAll(routine);
                }
            } catch (IOException | InterruptedException error) {
                System.err.println("FastFailover: no longer watching the leader's host: " + error);
            }
        }

        /** Returns the silence after which the host counts as lost, or 0 if the connection ends first. */
        private int awaitLoss() throws IOException, InterruptedException {
            int silentSteps = 0;
            // Once a burst is answered, this silence is a pause of the JVM, and is left to silenceLimit.
            boolean isPaused = false;
            for (long step = 0; !socket.isClosed(); step++) {
                boolean isHeard = hasRead.getAndSet(false);
                isPaused = !isHeard && (isPaused || takeAnswer(burst));
                boolean isUp = checkRoute(step, silentSteps == 0) || isHeard || isPaused;
                silentSteps = isUp || timeoutMs == 0 ? 0 : silentSteps + 1;
                int burstStep = silentSteps - overdueSteps;
                if (silentSteps == 0) {
                    closeAll(burst);
                } else if (silentSteps * STEP_MS >= timeoutMs) {
                    return silentSteps * STEP_MS;
                } else if (burstStep >= 0 && burstStep < BURST.length && !dial(burst, BURST[burstStep])) {
                    isPaused = true;
                }
                Thread.sleep(STEP_MS);
            }
            return 0;
        }

        /** A host that answers before silenceLimit was only behind a stall of the network, which may recur. */
        private void checkAlarm(int silentMs) throws IOException, InterruptedException {
            int end = Math.min(silenceTimeoutMs, ROUTINE_STEPS * STEP_MS);
            for (int ms = silentMs; ms < end; ms += STEP_MS) {
                dial(burst, 1);
                Thread.sleep(STEP_MS);
                if (takeAnswer(burst)) {
                    suspendedUntil = System.nanoTime() + SUSPENSION_NANOS;
                    System.err.println("FastFailover: that host is up after all; using only silenceLimit for an hour");
                    return;
                }
            }
        }

        /** Runs the routine probes, and derives the timeout from them. Returns whether one was answered. */
        private boolean checkRoute(long step, boolean wasUp) throws IOException {
            int slot = (int) (step / ROUTINE_STEPS % roundTrips.length);
            int age = (int) (step % ROUTINE_STEPS);
            boolean isAnswered = takeAnswer(routine);
            if (age == 0) {
                closeAll(routine);
                roundTrips[slot] = dial(routine, 1) ? 0 : ROUTINE_STEPS;
            } else if (isAnswered || wasUp && !routine.isEmpty()) {
                // A probe that stays unanswered while the leader is heard shows a firewall or packet loss.
                roundTrips[slot] = age;
            }
            int roundTrip = Math.max(1, Arrays.stream(roundTrips).max().getAsInt());
            int timeout = (overdueSteps + BURST.length + 2 * roundTrip) * STEP_MS;
            hasTestedRoute = step >= ROUTINE_STEPS;
            boolean isProven = isActive() && roundTrip < ROUTINE_STEPS / 2;
            timeoutMs = isProven && timeout < silenceTimeoutMs ? timeout : 0;
            return isAnswered;
        }

        /** Returns false if this host cannot send probes, or one was answered at once. Neither shows a lost host. */
        private boolean dial(List<SocketChannel> probes, int count) {
            try {
                for (int i = 0; i < count; i++) {
                    SocketChannel probe = SocketChannel.open();
                    probes.add(probe);
                    probe.configureBlocking(false);
                    probe.connect(target);
                }
                return true;
            } catch (IOException error) {
                return false;
            }
        }

        /** Returns whether the host has accepted or refused any of these probes, and ends them all if so. */
        private boolean takeAnswer(List<SocketChannel> probes) throws IOException {
            boolean isAnswered = probes.stream().anyMatch(HostWatch::isAnswered);
            if (isAnswered) {
                isAccepted = probes.stream().anyMatch(SocketChannel::isConnected);
                closeAll(probes);
            }
            return isAnswered;
        }

        private static boolean isAnswered(SocketChannel probe) {
            try {
                return probe.finishConnect();
            } catch (IOException error) {
                // Other errors, such as "no route to host", do not come from that host.
                return error instanceof ConnectException;
            }
        }

        private static void closeAll(List<SocketChannel> probes) throws IOException {
            for (SocketChannel probe : probes) {
                probe.close();
            }
            probes.clear();
        }
    }

    /**
     * Publishes where this server would look for each member, and whether it gets there. A follower dials only its
     * leader, so a stale name or a firewall would otherwise go unnoticed until that leader is lost. The results change
     * nothing in the server.
     */
    private static final class Routes extends Thread {
        private static final int INTERVAL_MS = 2000;
        private static final int ELECTION_POLL_MS = 100;

        private final Peer peer;
        private final MetricsContext metrics;
        private final Map<String, Long> gauges = new ConcurrentHashMap<>();

        Routes(Peer peer, MetricsContext metrics) {
            super("Routes");
            setDaemon(true);
            this.peer = peer;
            this.metrics = metrics;
        }

        @Override
        public void run() {
            try {
                while (peer.isRunning()) {
                    // During an election, a probe could hit the new leader, which would take it for a follower.
                    if (peer.getZabState() != QuorumPeer.ZabState.BROADCAST) {
                        sleep(ELECTION_POLL_MS);
                        continue;
                    }
                    peer.getVotingView().values().stream().filter(member -> member.addr.size() == 1)
                        .forEach(this::examine);
                    sleep(INTERVAL_MS);
                }
            } catch (InterruptedException error) {
                interrupt();
            }
        }

        private void examine(QuorumPeer.QuorumServer member) {
            // The member's own address holds the result of an earlier lookup.
            InetSocketAddress listed = member.addr.getOne();
            InetSocketAddress target = new InetSocketAddress(listed.getHostString(), listed.getPort());
            InetAddress address = target.getAddress();
            boolean isLoopback = address != null && address.isLoopbackAddress();
            boolean isOwn = member.id == peer.ownId;
            boolean isIrrelevant = isOwn && isLoopback && peer.getQuorumListenOnAllIPs();
            boolean isReached = isOwn || isLoopback || member.id == peer.getLeaderId() || answers(target);
            publish("server_" + member.id + "_ipv4", isIrrelevant ? 0 : number(address));
            publish("server_" + member.id + "_reachable", isReached ? 1 : 0);
        }

        /** Only a leader listens on this port, so a refusal is the usual answer. */
        private static boolean answers(InetSocketAddress target) {
            try (Socket probe = new Socket()) {
                probe.connect(target, INTERVAL_MS);
                return true;
            } catch (IOException error) {
                return error instanceof ConnectException;
            }
        }

        /** A gauge holds only a number. It is 0 for anything but an IPv4 address. */
        private static long number(InetAddress address) {
            if (!(address instanceof Inet4Address)) {
                return 0;
            }
            return Integer.toUnsignedLong(ByteBuffer.wrap(address.getAddress()).getInt());
        }

        private void publish(String name, long value) {
            if (gauges.put(name, value) == null) {
                metrics.registerGauge(name, () -> gauges.get(name));
            }
        }
    }

    /**
     * The queue of an election's votes. Once a quorum agrees, ZooKeeper polls it for another 200 ms in case a better
     * vote arrives. That wait only saves a second election, so it ends early if every server but the previous leader
     * has voted.
     */
    private static final class Votes extends LinkedBlockingQueue<Notification> {
        private static final long serialVersionUID = 1;
        private static final long FINAL_WAIT_MS = 200;
        private static final long SHORT_WAIT_MS = 2;
        private static final long REPEAT_MS = 40;
        /** Each early repeat doubles ZooKeeper's own interval, by default up to a minute. */
        private static final long LATE_REPEAT_MS = 1000;

        private final transient Peer peer;
        private final transient FastLeaderElection election;
        private final transient Field sender = privateField(Notification.class, "sid");
        private final transient Field state = privateField(Notification.class, "state");
        private final transient Set<Object> voted = new HashSet<>();
        private transient long earlyRepeats;

        Votes(Peer peer, FastLeaderElection election) throws NoSuchFieldException {
            this.peer = peer;
            this.election = election;
        }

        @Override
        public Notification poll(long timeout, TimeUnit unit) throws InterruptedException {
            long waitMs = unit.toMillis(timeout);
            Notification vote;
            if (waitMs != FINAL_WAIT_MS) {
                vote = pollOrRepeat(waitMs);
            } else if (peer.getCurrentAndNextConfigVoters().stream()
                .allMatch(id -> id == peer.previousLeader || voted.contains(id))) {
                vote = pollUntilWinnerListens();
            } else {
                vote = super.poll(timeout, unit);
            }
            try {
                if (vote != null && state.get(vote) == QuorumPeer.ServerState.LOOKING) {
                    voted.add(sender.get(vote));
                }
            } catch (IllegalAccessException error) {
                peer.fallBack("elections take 200 ms longer", error);
            }
            return vote;
        }

        /** ZooKeeper calls this at the end of each election. */
        @Override
        public void clear() {
            super.clear();
            voted.clear();
            earlyRepeats = 2L * peer.silenceTimeoutMs() / REPEAT_MS;
        }

        /**
         * ZooKeeper repeats its own vote when a poll times out, at growing intervals. A server without host probes
         * joins the election up to silenceLimit later and has missed the earlier ones, so the interval stays short
         * until then.
         */
        private Notification pollOrRepeat(long waitMs) throws InterruptedException {
            long limitMs = earlyRepeats > 0 ? REPEAT_MS : LATE_REPEAT_MS;
            Notification vote = super.poll(Math.min(waitMs, limitMs), MILLISECONDS);
            if (vote == null) {
                earlyRepeats--;
            }
            return vote;
        }

        /**
         * A follower dials the winner only five times, 100 ms apart, and a winner without this launcher waits in full.
         */
        private Notification pollUntilWinnerListens() throws InterruptedException {
            long winner = election.getVote().getId();
            long end = System.nanoTime() + MILLISECONDS.toNanos(FINAL_WAIT_MS);
            while (true) {
                Notification vote = super.poll(SHORT_WAIT_MS, MILLISECONDS);
                int leftMs = (int) TimeUnit.NANOSECONDS.toMillis(end - System.nanoTime());
                if (vote != null || winner == peer.ownId || leftMs <= 0
                    || listens(peer.getView().get(winner), leftMs)) {
                    return vote;
                }
            }
        }

        /**
         * The winner logs an error for this empty connection, with quorum SASL a failed authentication. It closes only
         * that socket and keeps no count of failures, so the follower's real connection is not affected.
         */
        private static boolean listens(QuorumPeer.QuorumServer server, int timeoutMs) {
            try (Socket socket = new Socket()) {
                socket.connect(server.addr.getOne(), timeoutMs);
                return true;
            } catch (IOException | RuntimeException error) {
                return false;
            }
        }
    }
}
