/** The task `flow` of an application: it reports its messages to run_application.py, which kills nodes meanwhile. */
final class Flow {
    private static final int PAUSE_MILLISECONDS = 10;
    private static final int PAUSE_AFTER_FAILURE_MILLISECONDS = 500;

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

    static void confirmed(Object id) {
        System.out.println("confirmed " + id);
    }

    static void received(Object id) {
        System.out.println("received " + id);
    }

    /** For a subscriber whose queue ends with its connection. */
    static void overheard() {
        System.out.println("overheard");
    }
}
