import java.lang.reflect.Type;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import org.springframework.messaging.simp.stomp.StompFrameHandler;
import org.springframework.messaging.simp.stomp.StompHeaders;
import org.springframework.messaging.simp.stomp.StompSession;
import org.springframework.messaging.simp.stomp.StompSessionHandlerAdapter;
import org.springframework.web.socket.messaging.WebSocketStompClient;

/** A visitor of the chat. The relay gives each one a connection to the broker. */
final class Browser extends StompSessionHandlerAdapter {
    record Frame(StompHeaders headers, String text) {}

    final BlockingQueue<String> errors = new LinkedBlockingQueue<>();
    final StompSession session;
    private final CompletableFuture<Void> lost = new CompletableFuture<>();

    Browser(WebSocketStompClient client, String url) throws Exception {
        session = client.connectAsync(url, this).get(Checks.PATIENCE_SECONDS, TimeUnit.SECONDS);
        session.setAutoReceipt(true);
    }

    BlockingQueue<Frame> subscribe(String destination, Map<String, String> headers) throws Exception {
        var frames = new LinkedBlockingQueue<Frame>();
        subscribe(destination, headers, frames::add);
        return frames;
    }

    void subscribe(String destination, Map<String, String> headers, Consumer<Frame> consumer) throws Exception {
        await(session.subscribe(headersOf(destination, headers), new StompFrameHandler() {
            @Override
            public Type getPayloadType(StompHeaders ignored) {
                return String.class;
            }

            @Override
            public void handleFrame(StompHeaders received, Object text) {
                consumer.accept(new Frame(received, (String) text));
            }
        }));
    }

    void send(String destination, Map<String, String> headers, String text) throws Exception {
        await(session.send(headersOf(destination, headers), text));
    }

    StompSession.Receiptable settle(Frame frame, boolean isConsumed) {
        return session.acknowledge(frame.headers().getAck(), isConsumed);
    }

    void await(StompSession.Receiptable frame) throws Exception {
        var receipt = new CompletableFuture<Void>();
        frame.addReceiptTask(() -> receipt.complete(null));
        CompletableFuture.anyOf(receipt, lost).get(Checks.PATIENCE_SECONDS, TimeUnit.SECONDS);
    }

    @Override
    public void handleFrame(StompHeaders error, Object text) {
        errors.add(error.getFirst("message"));
    }

    @Override
    public void handleTransportError(StompSession ended, Throwable cause) {
        lost.completeExceptionally(cause);
    }

    private static StompHeaders headersOf(String destination, Map<String, String> others) {
        var headers = new StompHeaders();
        headers.setDestination(destination);
        headers.setAll(others);
        return headers;
    }
}
