"""Rows that are not on the page. benches/all measures them when --only names them."""

import rows
import workloads
from rows import EACH, MOSQUITTO, MOVED, NATS, PEAK, RABBITMQ, READ, START, Figure, Row, footprint, idle
from workloads import Load, Queues, Turn, Values, confirm_each, generated, relative, restart_after

TRANSIENT = "amqp --auto-ack"
PERSISTENT = "amqp --size=1024 --persistent --confirm=1000"
# With a prefetch of 1,000, a reader of small messages would wait for its own acknowledgements.
STREAM = "amqp --persistent --queue-args=x-queue-type=stream --prefetch=10000 --ack-every=1000"
SPACED = "--rate=1000 --latency --messages=4000"

PUBLISHED = Figure("published_per_s", "writing", "/s")
DELAYS = tuple(Figure(f"latency_us.{name}", f"delivery {name}", "us") for name in ("p50", "p99", "max"))
BINDINGS = (*(Figure(f"{name}_per_s", name, "/s") for name in ("binds", "unbinds", "publishes")), EACH)
RELATIVE = (Figure("relative_rate", "rate / without", ""), Figure("relative_cpu_us", "CPU / without", ""), rows.RATE)
PAUSE, LATE = Figure("longest_pause_s", "longest pause", "ms", 1e3), Figure("late_ms", "latest expiry", "ms")


def row(name: str, words: str, figures: tuple[Figure, ...] = MOVED, peers: tuple[str, ...] = RABBITMQ) -> Row:
    is_stored = "--persistent" in words or "--sessions" in words
    return Row(name, f"`{words}`", generated(words), figures, peers, unsynced=peers if is_stored else ())


def durable(name: str, title: str, load: Load, peers: tuple[str, ...] = ("rabbitmq", "floor")) -> Row:
    return Row(name, title, load, MOVED, peers, unsynced=rows.UNSYNCED)


def feature(name: str, flags: str, baseline: str = TRANSIENT) -> Row:
    return Row(name, f"`{baseline}` with `{flags}`", relative(baseline, flags), RELATIVE)


def alone(name: str, words: str, *figures: Figure) -> Row:
    return footprint(name, f"`{words}`", generated(words), *figures)


def restart(name: str, words: str) -> Row:
    return footprint(name, f"a restart after `{words}`", restart_after(words), START)


def across(name: str, side: str) -> Row:
    def load(turn: Turn) -> Values:
        return turn.bench("mqtt", f"--{side}-amqp={turn.contestant.uri}")

    return Row(name, f"`mqtt --{side}-amqp`", load, MOVED)


PIKA = confirm_each(lambda: workloads.python("confirm_each.py"))
ROWS = (
    Row("transient-1k", "transient", Queues(), MOVED, rows.TRANSIENT),
    durable("many-clients", "window 1, 50 to 50, 10 queues", Queues(window=1, clients=50, queues=10), rows.WINDOWED),
    durable("pika", "durable, window 1, with pika", PIKA),
    durable("java", "durable, window 1, with Java's client", confirm_each(workloads.java)),
    Row("through-follower", "window 1, through a follower", Queues(window=1, through_follower=True), MOVED, nodes=3),
    Row("failover", "the leader is killed", workloads.failover, (PAUSE,), (*RABBITMQ, *NATS), 3, unsynced=NATS),
    row("durable-ack-each", f"{PERSISTENT} --ack-every=1"),
    row("durable-100-queues", f"{PERSISTENT} --queues=100 --producers=100 --consumers=100 --confirm=10"),
    row("fan-out", f"{TRANSIENT} --exchange=fanout --queues=10 --consumers=10"),
    alone("fan-in", f"{TRANSIENT} --producers=64", *MOVED, PEAK),
    row("keys-20", f"{TRANSIENT} --keys=20"),
    row("priorities", f"{TRANSIENT} --priorities=10 --queue-args=x-max-priority=9"),
    *(row(f"dead-letter-{why}", f"{PERSISTENT} --dead-letter={why}") for why in ("rejected", "expired", "maxlen")),
    feature("ttl", "--queue-args=x-message-ttl=3600000"),
    feature("max-length", "--queue-args=x-max-length=100000000"),
    feature("single-active", "--queue-args=x-single-active-consumer=true"),
    feature("delivery-limit", "--queue-args=x-delivery-limit=20"),
    feature("delayed-retry", "--queue-args=x-delayed-retry-type=all --queue-args=x-delayed-retry-min=60000"),
    feature("unique", "--queue-args=x-message-deduplication=true", f"{TRANSIENT} --unique"),
    feature("groups", "--queue-args=x-message-groups=true", "amqp --groups=1000"),
    feature("delay-0", "--delay=0"),
    row("latency-transient", f"{TRANSIENT} {SPACED}", DELAYS),
    row("late", f"{TRANSIENT} {SPACED} --delay=500", DELAYS, ()),
    row("late-durable", f"{PERSISTENT} --ack-every=1 {SPACED} --delay=5000", DELAYS, ()),
    row("stream-by-amqp", f"{STREAM} --backlog --messages=400000 --size=1024", (PUBLISHED, READ)),
    feature("stream-readers", "--consumers=10", f"{STREAM} --backlog --messages=2000000"),
    Row("stomp-16", "STOMP, transient, 16 B", Queues(size=16, protocol="stomp"), MOVED, RABBITMQ),
    Row("amqp10-16", "AMQP 1.0, transient, 16 B", Queues(size=16, protocol="amqp10"), MOVED, RABBITMQ),
    row("mqtt-0", "mqtt --qos=0 --size=256", peers=MOSQUITTO),
    row("mqtt-2", "mqtt --qos=2 --size=1024", peers=MOSQUITTO),
    row("mqtt-sessions", "mqtt --qos=1 --sessions", peers=MOSQUITTO),
    row("mqtt-fan-out", "mqtt --size=64 --subscribers=1000", peers=MOSQUITTO),
    across("amqp-to-mqtt", "publish"),
    across("mqtt-to-amqp", "subscribe"),
    idle("amqp10-connections", "amqp10", RABBITMQ),
    idle("stomp-connections", "stomp", RABBITMQ),
    idle("mqtt-connections", "mqtt", MOSQUITTO),
    alone("transient-queues", "amqp --declare-queues=100000 --keep", EACH),
    alone("expiring-queues", "amqp --persistent --expiring-queues=10000 --seconds=8", EACH, LATE),
    alone("bindings", "amqp --bindings=1000000", *BINDINGS),
    alone("bindings-durable", "amqp --persistent --bindings=100000", *BINDINGS),
    alone("scheduled", f"{PERSISTENT} --size=16 --publish-only --messages=10000000 --delay=86400000", PEAK, PUBLISHED),
    footprint("recurring", "a million messages that recur every 20 s", workloads.recurring, PEAK),
    restart("start-queues", "amqp --persistent --declare-queues=100000 --keep"),
    restart("start-backlog", f"{PERSISTENT} --publish-only --messages=10000000"),
)
