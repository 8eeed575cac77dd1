"""RabbitMQ's own Python client for AMQP 1.0, which declares through /management. It runs under lib/listening.py."""

import checks
import rabbitmq_amqp_python_client as rabbit
from rabbitmq_amqp_python_client import AddressHelper, Message
from rabbitmq_amqp_python_client.qpid.proton.utils import SendException

connection = rabbit.Environment(checks.URI).connection()
connection.dial()
management = connection.management()


class Inbox(rabbit.AMQPMessagingHandler):  # type: ignore[misc]
    """A consumer whose deliveries are taken one by one."""

    def __init__(self, queue: str | None, options: object = None) -> None:
        super().__init__()
        self._events: list[rabbit.Event] = []
        self.consumer = connection.consumer(queue and AddressHelper.queue_address(queue), self, options)

    def on_amqp_message(self, event: rabbit.Event) -> None:
        self._events.append(Received(event))

    def expect(self, body: bytes) -> rabbit.Event:
        self.consumer._conn.wait(lambda: self._events, timeout=30)
        event = self._events.pop(0)
        checks.equal(bytes(event.message.body), body, "the next body")
        return event


class Received:
    """What the library needs of an event, which is only valid during its call."""

    def __init__(self, event: rabbit.Event) -> None:
        self.message, self.delivery = event.message, event.delivery


def publish(queue: str, *messages: Message) -> None:
    publisher = connection.publisher(AddressHelper.queue_address(queue))
    for message in messages:
        checks.equal(publisher.publish(message).remote_state, rabbit.OutcomeState.ACCEPTED, "the outcome")
    publisher.close()


def queues_are_managed() -> None:
    for kind in (rabbit.ClassicQueueSpecification, rabbit.QuorumQueueSpecification):
        name = checks.name(f"{kind.__name__} /%")
        management.declare_queue(kind(name, max_len=100))
        publish(name, Message(b"one"), Message(b"two"))
        info = management.queue_info(name)
        checks.equal((info.name, info.is_durable, info.arguments["x-max-length"]), (name, True, 100), "the queue")
        checks.equal(management.purge_queue(name), 2, "purged messages")
        try:
            management.declare_queue(kind(name, max_len=5))
            raise checks.Failed("a queue was declared again with other arguments")
        except rabbit.ValidationCodeException:
            management.delete_queue(name)


def bindings_route() -> None:
    first, second, queue = (checks.name(stem) for stem in ("first", "second", "bound"))
    for name in (first, second):
        management.declare_exchange(rabbit.ExchangeSpecification(name, exchange_type=rabbit.ExchangeType.topic))
    management.declare_queue(rabbit.QuorumQueueSpecification(queue))
    management.bind(rabbit.ExchangeToExchangeBindingSpecification(first, second, "#"))
    binding = management.bind(rabbit.ExchangeToQueueBindingSpecification(second, queue, "a b.*"))
    publisher = connection.publisher(AddressHelper.exchange_address(first, "a b.c"))
    publisher.publish(Message(b"routed"))
    Inbox(queue).expect(b"routed")
    management.unbind(binding)
    try:
        publisher.publish(Message(b"unroutable"))
    except SendException as error:
        checks.equal(error.state, rabbit.OutcomeState.RELEASED, "the outcome without a binding")
    else:
        raise checks.Failed("a message was routed without a binding")
    publisher.close()
    management.delete_exchange(first)


def consumers_requeue_and_discard() -> None:
    queue, dead = checks.name("outcomes"), checks.name("dead")
    management.declare_queue(rabbit.QuorumQueueSpecification(dead))
    management.bind(rabbit.ExchangeToQueueBindingSpecification("amq.direct", dead, queue))
    management.declare_queue(rabbit.QuorumQueueSpecification(queue, dead_letter_exchange="amq.direct"))
    publish(queue, Message(b"m"))
    inbox = Inbox(queue)
    inbox.delivery_context.requeue(inbox.expect(b"m"))
    inbox.delivery_context.discard(inbox.expect(b"m"))
    checks.equal(Inbox(dead).expect(b"m").message.annotations["x-first-death-reason"], "rejected", "why it died")


def streams_are_filtered() -> None:
    stream = checks.name("stream")
    management.declare_queue(rabbit.StreamSpecification(stream))
    for size, colour in enumerate(("red", "blue", "green")):
        annotations = {rabbit.symbol("x-stream-filter-value"): colour}
        fields = {"subject": colour, "application_properties": {"size": size}, "annotations": annotations}
        publish(stream, Message(colour.encode(), **fields))
    first = rabbit.OffsetSpecification.first
    for start, wanted, body in (
        (first, None, b"red"),
        (2, None, b"green"),
        (first, rabbit.StreamFilterOptions(values=["blue"]), b"blue"),
        (first, rabbit.StreamFilterOptions(message_properties=rabbit.MessageProperties(subject="&p:gr")), b"green"),
        (first, rabbit.StreamFilterOptions(application_properties={"size": 1}), b"blue"),
        (first, rabbit.StreamFilterOptions(sql="size > 0 AND properties.subject <> 'blue'"), b"green"),
    ):
        inbox = Inbox(stream, rabbit.StreamConsumerOptions(start, wanted))
        inbox.expect(body)
        inbox.consumer.close()


def direct_reply_to() -> None:
    inbox = Inbox(None, rabbit.ConsumerOptions(rabbit.ConsumerSettleStrategy.DirectReplyTo))
    connection.publisher().publish(AddressHelper.message_to_address_helper(Message(b"answer"), inbox.consumer.address))
    inbox.expect(b"answer")


checks.run(
    queues_are_managed,
    bindings_route,
    consumers_requeue_and_discard,
    streams_are_filtered,
    direct_reply_to,
)
