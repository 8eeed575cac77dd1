import com.rabbitmq.client.Channel;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageProperties;
import org.springframework.amqp.rabbit.annotation.Argument;
import org.springframework.amqp.rabbit.annotation.Exchange;
import org.springframework.amqp.rabbit.annotation.Queue;
import org.springframework.amqp.rabbit.annotation.QueueBinding;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.support.AmqpHeaders;
import org.springframework.messaging.handler.annotation.Header;

/** The shop's consumers, which note what they get. */
class Listeners {
    record Order(int number, List<String> items) {}

    final BlockingQueue<Order> orders = new LinkedBlockingQueue<>();
    final BlockingQueue<String> notices = new LinkedBlockingQueue<>();
    final BlockingQueue<Boolean> redeliveries = new LinkedBlockingQueue<>();
    final BlockingQueue<MessageProperties> payments = new LinkedBlockingQueue<>();
    final BlockingQueue<Integer> parcels = new LinkedBlockingQueue<>();

    @RabbitListener(bindings = @QueueBinding(
            value = @Queue("orders"),
            exchange = @Exchange(name = "shop", type = "topic"),
            key = "order.*"))
    void order(Order order) {
        orders.add(order);
    }

    @RabbitListener(id = "notices", queues = "#{notices.name}")
    void notice(String text) {
        notices.add(text);
    }

    @RabbitListener(queuesToDeclare = @Queue("prices"))
    int price(Order order) {
        return 5 * order.items().size();
    }

    @RabbitListener(queuesToDeclare = @Queue("mails"))
    void mail(String text, @Header(AmqpHeaders.REDELIVERED) boolean isRedelivered) {
        redeliveries.add(isRedelivered);
        if (!isRedelivered) {
            throw new IllegalStateException("the first attempt fails on purpose");
        }
    }

    @RabbitListener(queues = "payments")
    void payment(Order order, Message message) {
        if (message.getMessageProperties().getRetryCount() < 2) {
            throw new AmqpRejectAndDontRequeueException("two attempts fail on purpose");
        }
        payments.add(message.getMessageProperties());
    }

    @RabbitListener(queues = "refunds")
    void refund(Order order) {
        throw new IllegalStateException("every attempt fails on purpose");
    }

    @RabbitListener(id = "parcels", queuesToDeclare = @Queue("parcels"), concurrency = "3", ackMode = "MANUAL")
    void parcel(int number, Channel channel, @Header(AmqpHeaders.DELIVERY_TAG) long tag) throws IOException {
        channel.basicAck(tag, false);
        parcels.add(number);
    }

    @RabbitListener(bindings = @QueueBinding(
            value = @Queue(name = "flow", arguments = @Argument(name = "x-queue-type", value = "quorum")),
            exchange = @Exchange("numbers")))
    void flow(String id) {
        Flow.received(id);
    }

    @RabbitListener(bindings = @QueueBinding(value = @Queue, exchange = @Exchange("numbers")))
    void overhear(String id) {
        Flow.overheard();
    }
}
