import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.util.concurrent.TimeUnit.MINUTES;

import java.io.DataInput;
import java.io.IOException;
import java.lang.reflect.Field;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.tools.ToolProvider;
import org.apache.jute.InputArchive;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;
import org.apache.zookeeper.data.Stat;

/**
 * Tests a launcher on the ZooKeeper release in the class path, before that release is installed.
 *
 * <p>The launcher may be old or edited, so this program knows only its source, and observes it from outside. It runs
 * a scratch server with the launcher, and then plain ZooKeeper on that server's snapshots. Both listen only on the
 * loopback address, and keep their files in the working directory, which must be empty.
 */
public final class CheckLauncher {
    private static final String LAUNCHER = "FastFailover";
    private static final String PLAIN = "org.apache.zookeeper.server.quorum.QuorumPeerMain";
    private static final String LOOPBACK = "127.0.0.1";
    private static final int TIMEOUT_MINUTES = 5;
    private static final int SESSION_TIMEOUT_MS = 120_000;
    /** The launcher pauses after each MiB, so the snapshot has eight pauses. */
    private static final int BRANCHES = 16;
    private static final int LARGE_BYTES = 512 << 10;
    /** A snapshot is due after half as many transactions at the earliest, which is more than the data takes. */
    private static final int SNAP_COUNT = 120;
    /** A busy host can hide every pause of one snapshot from its observer. */
    private static final int ATTEMPTS = 3;
    private static final Pattern FIELD = Pattern.compile("(\\w+)\\.class(?:, *|\\.getDeclaredField\\()\"(\\w+)\"\\)");
    /** Only a follower of another host uses these fields, so the scratch server cannot show a change of their types. */
    private static final Map<String, Class<?>> TYPES =
        Map.of("Learner.leaderIs", InputArchive.class, "BinaryInputArchive.in", DataInput.class);

    /** What it means if the program ends now. ZooKeeper itself ends the process on some errors. */
    private static volatile String failure = "the check did not start";

    private CheckLauncher() {
    }

    /**
     * Takes the launcher's source or "none", the value of paceSnapshots, and optionally a directory with the compiled
     * launcher. Exits with 0 only if the check has passed.
     */
    public static void main(String[] arguments) {
        Runtime.getRuntime().addShutdownHook(new Thread(() -> fail("ZooKeeper has exited")));
        background(() -> {
            MINUTES.sleep(TIMEOUT_MINUTES);
            fail("no result after " + TIMEOUT_MINUTES + " minutes");
        });
        try {
            check(arguments);
        } catch (Exception | LinkageError error) {
            fail(error.toString());
        }
        Runtime.getRuntime().halt(0);
    }

    private static void check(String[] arguments) throws Exception {
        // Without settings, the logger of Apache's archive would print all the data.
        Files.writeString(Path.of("logback.xml"), "<configuration><root level='OFF'/></configuration>");
        System.setProperty("logback.configurationFile", "logback.xml");
        Class<?> main = Class.forName(PLAIN);
        boolean expectsPauses = false;
        if (!arguments[0].equals("none")) {
            Path source = Path.of(arguments[0]);
            Path classes = arguments.length > 2 ? Path.of(arguments[2]) : compile(source);
            checkFields(Files.readString(source));
            main = new URLClassLoader(new URL[] {classes.toUri().toURL()}).loadClass(LAUNCHER);
            expectsPauses = Files.exists(classes.resolve(LAUNCHER + "$Pacer.class"))
                && Boolean.parseBoolean(arguments[1]);
        }

        failure = "a scratch server does not start";
        Server writer = new Server("written");
        writer.start(main, "standaloneEnabled=false", "paceSnapshots=" + arguments[1],
            "server.1=" + LOOPBACK + ":" + writer.ports[1] + ":" + writer.ports[2]);
        if (writer.ask("mntr").contains("zk_launcher_fallback\t1")) {
            fail("the launcher cannot replace the queue of an election's votes");
        }

        failure = "a scratch server does not write its snapshots";
        Map<String, Znode> znodes = fill(writer.client);
        boolean hasPaused = writer.snapshot(false);
        for (int attempt = 1; expectsPauses && !hasPaused && attempt < ATTEMPTS; attempt++) {
            hasPaused = writer.snapshot(false);
        }
        if (hasPaused) {
            // ZooKeeper must skip the file of an abandoned snapshot, instead of loading a part of the data.
            writer.snapshot(true);
        } else if (expectsPauses) {
            report("warning: the launcher does not pace this release's snapshots, so they can stall writes");
        }

        failure = "plain ZooKeeper does not load a snapshot whole";
        Server reader = new Server("loaded");
        for (Path file : writer.snapshots()) {
            Files.copy(file, reader.data.resolve(file.getFileName()));
        }
        reader.start(Class.forName(PLAIN), "standaloneEnabled=true");
        compare(znodes, reader.client);
        report("plain ZooKeeper has loaded " + (hasPaused ? "a paced" : "an unpaced") + " snapshot whole");
    }

    private static void report(String message) {
        System.out.println("CheckLauncher: " + message);
    }

    private static void fail(String cause) {
        report(failure + ": " + cause);
        Runtime.getRuntime().halt(1);
    }

    private static void background(Task task) {
        new Thread(() -> {
            try {
                task.run();
            } catch (Exception | LinkageError error) {
                fail(String.valueOf(error.getCause() == null ? error : error.getCause()));
            }
        }).start();
    }

    private static Path compile(Path source) throws IOException {
        failure = "the launcher does not compile";
        Path classes = Files.createDirectory(Path.of("classes"));
        Path copy = Files.copy(source, classes.resolve(LAUNCHER + ".java"));
        // The source path keeps the compiler from also compiling the sources in a Debian jar.
        int status = ToolProvider.getSystemJavaCompiler().run(null, null, null, "-proc:none", "-nowarn", "-Xmaxerrs",
            "1", "-sourcepath", classes.toString(), "-d", classes.toString(), copy.toString());
        if (status != 0) {
            fail("see the compiler's message");
        }
        return classes;
    }

    /** Looks up each field that the source names as a class literal and a string. */
    private static void checkFields(String source) throws ReflectiveOperationException {
        Matcher use = FIELD.matcher(source);
        while (use.find()) {
            String name = use.group(1) + "." + use.group(2);
            failure = "the launcher cannot use the private field " + name;
            Matcher imported = Pattern.compile("import ([a-z0-9_.]+)([\\w.]*)(?<=\\." + use.group(1) + ");")
                .matcher(source);
            if (!imported.find()) {
                fail("its source does not import that class by name");
            }
            Field field = Class.forName(imported.group(1) + imported.group(2).replace('.', '$'), false,
                ClassLoader.getSystemClassLoader()).getDeclaredField(use.group(2));
            if (field.getType() != TYPES.getOrDefault(name, field.getType())) {
                fail("its type is " + field.getType().getName() + " instead of " + TYPES.get(name).getName());
            }
        }
    }

    /** Writes large, small and empty znodes with two ACLs on several levels. */
    private static Map<String, Znode> fill(ZooKeeper client) throws KeeperException, InterruptedException {
        Map<String, Znode> znodes = new LinkedHashMap<>();
        Random random = new Random(0);
        for (int branch = 0; branch < BRANCHES; branch++) {
            String path = "";
            for (int size : new int[] {0, LARGE_BYTES, branch}) {
                path += "/" + branch;
                Znode znode = new Znode(size, size == branch ? acl(0) : ZooDefs.Ids.OPEN_ACL_UNSAFE);
                random.nextBytes(znode.data);
                client.create(path, znode.data, znode.acl, CreateMode.PERSISTENT);
                znodes.put(path, znode);
            }
        }
        for (Map.Entry<String, Znode> entry : znodes.entrySet()) {
            entry.getValue().stat = client.exists(entry.getKey(), false);
        }
        return znodes;
    }

    /** An open ACL that differs for each number. */
    private static List<ACL> acl(int number) {
        return Arrays.asList(ZooDefs.Ids.OPEN_ACL_UNSAFE.get(0),
            new ACL(ZooDefs.Perms.READ, new Id("ip", "127.0.0." + number)));
    }

    private static void compare(Map<String, Znode> znodes, ZooKeeper client)
        throws KeeperException, InterruptedException {
        for (Map.Entry<String, Znode> entry : znodes.entrySet()) {
            Znode written = entry.getValue();
            Stat stat = new Stat();
            byte[] data = client.getData(entry.getKey(), false, stat);
            List<ACL> acl = client.getACL(entry.getKey(), null);
            if (!Arrays.equals(data, written.data) || !acl.equals(written.acl) || !stat.equals(written.stat)) {
                fail("the znode " + entry.getKey() + " differs");
            }
        }
    }

    private interface Task {
        void run() throws Exception;
    }

    private static final class Znode {
        private final byte[] data;
        private final List<ACL> acl;
        private Stat stat;

        Znode(int size, List<ACL> acl) {
            this.data = new byte[size];
            this.acl = acl;
        }
    }

    /** A scratch server in this process, with a client. */
    private static final class Server {
        private final Path dir;
        private final Path data;
        /** For clients, followers and elections. */
        private final int[] ports = new int[3];
        private ZooKeeper client;
        private volatile boolean hasPaused;
        private volatile boolean isTriggered;

        Server(String name) throws IOException {
            dir = Path.of(name).toAbsolutePath();
            data = Files.createDirectories(dir.resolve("data/version-2"));
            List<ServerSocket> sockets = new ArrayList<>();
            for (int i = 0; i < ports.length; i++) {
                sockets.add(new ServerSocket(0, 1, InetAddress.getByName(LOOPBACK)));
                ports[i] = sockets.get(i).getLocalPort();
            }
            for (ServerSocket socket : sockets) {
                socket.close();
            }
        }

        void start(Class<?> main, String... settings) throws IOException, InterruptedException {
            Files.writeString(data.resolveSibling("myid"), "1");
            Path config = Files.writeString(dir.resolve("zoo.cfg"), String.join("\n", "dataDir=" + data.getParent(),
                "dataLogDir=" + dir.resolve("log"), "clientPortAddress=" + LOOPBACK, "clientPort=" + ports[0],
                "tickTime=2000", "initLimit=60", "syncLimit=60", "maxSessionTimeout=" + SESSION_TIMEOUT_MS,
                "snapCount=" + SNAP_COUNT, "preAllocSize=1024", "forceSync=no", "admin.enableServer=false",
                "4lw.commands.whitelist=srvr,mntr", String.join("\n", settings)));
            background(() -> main.getMethod("main", String[].class)
                .invoke(null, (Object) new String[] {config.toString()}));
            while (!ask("srvr").contains("Mode: ")) {
                Thread.sleep(50);
            }
            client = new ZooKeeper(LOOPBACK + ":" + ports[0], SESSION_TIMEOUT_MS, event -> { });
        }

        /** Returns nothing while the server does not listen. */
        String ask(String word) {
            try (Socket socket = new Socket(LOOPBACK, ports[0])) {
                socket.getOutputStream().write(word.getBytes(US_ASCII));
                return new String(socket.getInputStream().readAllBytes(), US_ASCII);
            } catch (IOException error) {
                return "";
            }
        }

        List<Path> snapshots() throws IOException {
            try (Stream<Path> files = Files.list(data)) {
                return files.filter(file -> file.getFileName().toString().startsWith("snapshot."))
                    .collect(Collectors.toList());
            }
        }

        /** Writes until a periodic snapshot begins, and waits for its end. Returns whether it has paused. */
        boolean snapshot(boolean abandons) throws IOException, KeeperException, InterruptedException {
            hasPaused = false;
            isTriggered = false;
            Thread observer = new Thread(() -> observe(abandons));
            observer.start();
            int before = snapshots().size();
            while (snapshots().size() == before) {
                client.setData("/", new byte[0], -1);
            }
            isTriggered = true;
            observer.join();
            // The observer misses the thread in a release that has renamed it.
            while (Thread.getAllStackTraces().values().stream().flatMap(Arrays::stream)
                .anyMatch(frame -> frame.getMethodName().equals("takeSnapshot"))) {
                Thread.sleep(50);
            }
            return hasPaused;
        }

        /** Only the launcher makes the snapshot's thread sleep. It abandons the snapshot if a new ACL appears. */
        private void observe(boolean abandons) {
            try {
                while (true) {
                    boolean wasTriggered = isTriggered;
                    Thread writer = snapshotThread();
                    if (writer == null && wasTriggered) {
                        return;
                    }
                    if (writer != null && !hasPaused && writer.getState() == Thread.State.TIMED_WAITING) {
                        hasPaused = true;
                        if (abandons) {
                            // The snapshot already has the root, so its file cannot refer to the new ACL.
                            client.setACL("/", acl(1), -1);
                        }
                    }
                    Thread.sleep(1);
                }
            } catch (KeeperException | InterruptedException error) {
                fail(error.toString());
            }
        }

        private static Thread snapshotThread() {
            Thread[] threads = new Thread[2 * Thread.activeCount()];
            int count = Thread.enumerate(threads);
            return Arrays.stream(threads, 0, count).filter(thread -> thread.getName().equals("Snapshot Thread"))
                .findAny().orElse(null);
        }
    }
}
