import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.TimeUnit;

/** What the programs in Java share. */
final class Checks {
    static final int PATIENCE_SECONDS = 30;

    interface Scenario {
        void run() throws Exception;
    }

    private Checks() {}

    static String unique(String name) {
        return "java-" + name + "-" + UUID.randomUUID();
    }

    static void equal(Object got, Object expected, String what) {
        if (!Objects.deepEquals(got, expected)) {
            throw new AssertionError(what + ": expected " + expected + ", got " + got);
        }
    }

    static <T> T next(BlockingQueue<T> events, String what) throws InterruptedException {
        T event = events.poll(PATIENCE_SECONDS, TimeUnit.SECONDS);
        if (event == null) {
            throw new AssertionError(what + ": not within " + PATIENCE_SECONDS + " s");
        }
        return event;
    }

    /** Ends the program at a failure, which the library's threads would otherwise outlive. */
    static void run(String name, Scenario scenario) {
        try {
            scenario.run();
            System.out.println("ok " + name);
        } catch (Exception | AssertionError failure) {
            System.out.println("FAIL " + name + ": " + failure);
            failure.printStackTrace(System.out);
            System.exit(1);
        }
    }
}
