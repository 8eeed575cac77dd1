import com.rabbitmq.perf.PerfTest;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BiConsumer;
import java.util.regex.Pattern;

/** Runs RabbitMQ's PerfTest with usual command lines, and follows each message by the timestamp in its output. */
public final class Loads {
    private static final int MESSAGES = 200;
    private static final Pattern EVENT =
            Pattern.compile("(published|confirmed|received)(?: message|, type = ack)?, timestamp = (\\d+)");
    private static final String[] LOADS = {
        "",
        "--autoack --size 200000",
        "--queue durable --flag persistent --flag mandatory --auto-delete false --confirm 20",
        "--queue replicated --quorum-queue --confirm 20 --qos 50 --multi-ack-every 10",
        "--queue log --stream-queue --stream-consumer-offset first --confirm 20",
        "--queue transacted --flag persistent --ptxsize 10 --ctxsize 10",
        "--queue polled --polling --polling-interval 1",
        "--queue ranked --queue-args x-max-priority=5 --message-properties priority=3,tenant=acme",
        "--exclusive --type fanout --exchange everybody",
        "--queue-pattern numbered-%d --queue-pattern-from 1 --queue-pattern-to 1 --leader-locator balanced",
    };

    private Loads() {}

    public static void main(String[] arguments) {
        if (Flow.isAskedFor(arguments)) {
            run("--queue flow --quorum-queue --confirm 20 --rate 100", (event, id) -> {
                if (event.equals("confirmed")) {
                    Flow.confirmed(id);
                } else if (event.equals("received")) {
                    Flow.received(id);
                }
            });
        } else {
            for (String options : LOADS) {
                Checks.run("perf-test " + options, () -> check(options));
            }
        }
        System.exit(0);
    }

    private static void check(String options) {
        Set<String> published = ConcurrentHashMap.newKeySet(), received = ConcurrentHashMap.newKeySet();
        String limits = "--pmessages %d --cmessages %1$d --time %d ".formatted(MESSAGES, Checks.PATIENCE_SECONDS);
        run(limits + options, (event, id) -> (event.equals("received") ? received : published).add(id));
        Checks.equal(published.size(), MESSAGES, "the published messages");
        Checks.equal(received, published, "the received messages");
    }

    private static void run(String options, BiConsumer<String, String> observer) {
        var lines = new ByteArrayOutputStream() {
            @Override
            public synchronized void flush() {
                if (toString().endsWith("\n")) {
                    EVENT.matcher(toString()).results().forEach(it -> observer.accept(it.group(1), it.group(2)));
                    reset();
                }
            }
        };
        var surroundings = new PerfTest.PerfTestOptions()
                .setConsoleOut(new PrintStream(lines, true))
                .setSystemExiter(code -> Checks.equal(code, 0, "PerfTest's exit code"));
        PerfTest.main(("--verbose --uri " + System.getenv("AMQP_URI") + "%2f " + options).split(" "), surroundings);
    }
}
