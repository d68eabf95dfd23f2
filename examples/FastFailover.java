import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.SocketException;
import javax.security.sasl.SaslException;
import org.apache.zookeeper.Version;
import org.apache.zookeeper.server.ServerMetrics; // If this does not compile: FastFailover needs ZooKeeper 3.8 or 3.9.
import org.apache.zookeeper.server.persistence.FileTxnSnapLog;
import org.apache.zookeeper.server.quorum.Leader;
import org.apache.zookeeper.server.quorum.LeaderZooKeeperServer;
import org.apache.zookeeper.server.quorum.QuorumPeer;
import org.apache.zookeeper.server.quorum.QuorumPeerMain;

/**
 * Starts a ZooKeeper server that replaces a silent leader quickly and tolerates slow disks.
 *
 * <p>ZooKeeper uses {@code syncLimit} both for silence and for a follower's fsync. This launcher raises it to at least
 * 10 s, and detects silence after {@code silenceLimit} ticks (5 unless zoo.cfg sets it). It changes only timeouts, so
 * servers with and without it can form an ensemble. See docs/guides/three-hosts.md.
 */
public final class FastFailover {
    private static final int DISK_TIMEOUT_MS = 10_000;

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
            // ZooKeeper has turned the unknown keys of zoo.cfg into system properties by now.
            String ticks = System.getProperty("zookeeper.silenceLimit", "5");
            if (!ticks.matches("[0-9]{1,4}") || Integer.parseInt(ticks) < 2) {
                exit("invalid silenceLimit=" + ticks + ": use 2 to 9999 ticks");
            }
            return new Peer(Integer.parseInt(ticks));
        }
    }

    private static final class Peer extends QuorumPeer {
        private final int silenceLimit;

        Peer(int silenceLimit) throws SaslException {
            this.silenceLimit = silenceLimit;
        }

        private int silenceTimeoutMs() {
            return silenceLimit * getTickTime();
        }

        @Override
        public synchronized void start() {
            setSyncLimit(Math.max(Math.max(getSyncLimit(), silenceLimit), (DISK_TIMEOUT_MS - 1) / getTickTime() + 1));
            // `bequest doctor` reads this from mntr.
            ServerMetrics.getMetrics().getMetricsProvider().getRootContext()
                .registerGauge("silence_timeout_ms", this::silenceTimeoutMs);
            super.start();
        }

        /** Shortens a follower's read timeout. Before this phase, a leader may be silent because it is in an fsync. */
        @Override
        public void setZabState(ZabState state) {
            super.setZabState(state);
            if (state == ZabState.BROADCAST && follower != null) {
                try {
                    follower.getSocket().setSoTimeout(silenceTimeoutMs());
                } catch (SocketException error) {
                    // The caller starts an election, as for any broken connection.
                    throw new UncheckedIOException(error);
                }
            }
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
}
