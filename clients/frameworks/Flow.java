import java.util.concurrent.Semaphore;

/** The task `flow` of an application: it reports its messages to run_application.py, which kills nodes meanwhile. */
final class Flow {
    private static final int PAUSE_MILLISECONDS = 10;
    private static final int PAUSE_AFTER_FAILURE_MILLISECONDS = 500;
    private static final Semaphore HEAD_START = new Semaphore(10);

    interface Sender {
        /** Returns once the broker has confirmed the message, and throws otherwise. */
        void send(String id) throws Exception;
    }

    private Flow() {}

    static boolean isAskedFor(String[] arguments) {
        return arguments[0].equals("flow");
    }

    /** Sends the numbers from 0 on, for ever. None is repeated, because a second copy could hide a loss. */
    static void send(Sender sender) throws InterruptedException {
        for (long number = 0; ; number++) {
            try {
                sender.send(Long.toString(number));
                confirmed(number);
                Thread.sleep(PAUSE_MILLISECONDS);
            } catch (Exception failure) {
                System.out.println("no confirm for " + number + ": " + failure);
                Thread.sleep(PAUSE_AFTER_FAILURE_MILLISECONDS);
            }
        }
    }

    /** Stays a few messages ahead of a receiver that commits each, and would otherwise fall ever further behind. */
    static void sendInStep(Sender sender) throws InterruptedException {
        send(id -> {
            HEAD_START.acquire();
            try {
                sender.send(id);
            } catch (Exception failure) {
                HEAD_START.release();
                throw failure;
            }
        });
    }

    static void confirmed(Object id) {
        System.out.println("confirmed " + id);
    }

    static void received(Object id) {
        System.out.println("received " + id);
        HEAD_START.release();
    }

    /** For a subscriber whose queue ends with its connection. */
    static void overheard() {
        System.out.println("overheard");
    }
}
