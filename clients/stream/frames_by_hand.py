"""The stream protocol frame by frame: codes, permissions and bad input. It runs under lib/listening.py.

With the word `rabbitmq` in POSTHOUSE it runs the scenarios in which RabbitMQ must do the same.
"""

import gzip
import os
import struct
import time

import checks
import frames as f
from api import Api
from frames import OK, PRECONDITION_FAILED, REFUSED, Key, Peer, array, data, entry, pairs, sized, text

ADDRESS, API = os.environ["STREAM_ADDRESS"], Api(os.environ["HTTP_ADDRESS"])
SINGLE = {"single-active-consumer": "true", "name": "group"}


def connect(stream: str = "", user: str = "guest", frame_max: int = 1 << 20) -> Peer:
    """Connects to the leader of a stream, through the load balancer if there is one."""
    peer = Peer(ADDRESS).log_in(user, frame_max).open()
    if stream and peer.properties["advertised_port"] != str(leader := connect().leader(stream)).rpartition(":")[2]:
        return Peer(str(leader)).log_in(user, frame_max).open()
    return peer


def create(stream: str, *messages: bytes, reference: str = "") -> Peer:
    """Returns the connection of a new stream's publisher."""
    connect().call(Key.CREATE, text(stream), pairs())
    peer = connect(stream)
    checks.equal(peer.declare(stream, reference), OK, "the code of DeclarePublisher")
    publish(peer, *(entry(number, message) for number, message in enumerate(messages)))
    return peer


def publish(peer: Peer, *entries: bytes, code: int = OK, version: int = 1) -> None:
    if entries:
        peer.publish(*entries, version=version)
        checks.equal({*peer.outcomes(len(entries)).values()}, {code}, "the outcomes of a frame")


def read(stream: str, count: int, start: bytes = f.FIRST) -> list[tuple[int, bytes]]:
    peer = connect(stream)
    checks.equal(peer.subscribe(stream, start), OK, "the code of Subscribe")
    return peer.messages(count)


def create_super(peer: Peer, name: str, keys: str, partitions: list[str] | None = None) -> int:
    names = partitions or [f"{name}-{key}" for key in keys]
    return peer.code(Key.CREATE_SUPER, text(name), array(map(text, names)), array(map(text, keys)), pairs())


def logins() -> None:
    checks.equal(Peer(ADDRESS).greet().authenticate("guest", "wrong"), f.WRONG_LOGIN, "a wrong password")
    checks.equal(Peer(ADDRESS).greet().authenticate("guest", "guest", "OTHER"), f.NO_MECHANISM, "a mechanism")
    checks.equal(Peer(ADDRESS).log_in().code(Key.OPEN, text("nowhere")), f.NO_VHOST, "an unknown virtual host")
    checks.equal(Peer(ADDRESS).log_in("stranger").code(Key.OPEN, text("/")), f.NO_VHOST, "a forbidden one")
    again = [("guest", "guest"), ("guest", "wrong"), ("powerless", "powerless"), ("guest", "guest", "AMQPLAIN")]
    codes = [connect().authenticate(*login) for login in again]
    checks.equal(codes, [OK, f.WRONG_LOGIN, f.OTHER_USER, f.OTHER_MECHANISM], "logging in again")


def definitions() -> None:
    peer, age = connect(), {"max-age": "1D", "max-length-bytes": 10**9, "queue-leader-locator": "least-leaders"}
    asked = [("made", age), ("made", age), ("made", age | {"max-age": "2D"}), ("", age), ("amq.made", age)]
    codes = [peer.code(Key.CREATE, text(name), pairs(arguments)) for name, arguments in asked]
    checks.equal(codes, [OK, f.STREAM_EXISTS, *[PRECONDITION_FAILED] * 3], "the codes of Create")
    checks.equal(API.get("queues/%2f/made")["arguments"]["x-max-length-bytes"], 10**9, "an argument")
    API.call("PUT", "queues/%2f/classic", {"durable": True})
    codes = [peer.code(Key.DELETE, text(name)) for name in ("made", "made", "classic")]
    checks.equal([*codes, peer.leader("made")], [OK, *[f.NO_STREAM] * 3], "the codes of Delete and Metadata")
    checks.equal([create_super(peer, "super", "ba") for _ in range(2)], [OK, f.STREAM_EXISTS], "CreateSuperStream")
    checks.equal(peer.call(Key.PARTITIONS, text("super")).texts(), ["super-b", "super-a"], "the partitions")
    checks.equal([peer.call(Key.ROUTE, text(key), text("super")).texts() for key in "ax"], [["super-a"], []], "routes")
    codes = [peer.code(key, text("super")) for key in (Key.DELETE_SUPER, Key.DELETE_SUPER, Key.PARTITIONS)]
    checks.equal([*codes, peer.leader("super-a")], [OK, *[f.NO_STREAM] * 3], "deleting a super stream")


def any_bytes_return_unchanged() -> None:
    described = b"\0\x53\x70\xc0\x02\x01\x41\0\x53\x74\xc1\x05\x02\xa1\x01k\x41\0\x53\x77\xa1\x01v"
    messages = [data(b"plain"), data(checks.body(300_000)), described, described[:-1], b"\xffraw"]
    create("bytes", *messages)
    checks.true(read("bytes", len(messages)) == list(enumerate(messages)), "the messages are as published")


def repeated_ids_are_confirmed_and_not_stored() -> None:
    peer, packed = create("named", b"0", b"1", reference="writer"), gzip.compress(sized(b"2") + sized(b"3"))
    publish(peer, entry(1, b"again"))
    for _ in range(2):
        publish(peer, f.sub_entry(5, 1, 2, 10, packed))
    publish(peer, entry(4, b"late"), entry(6, b"4"))
    checks.equal(connect().call(Key.QUERY_SEQUENCE, text("writer"), text("named")).number(8), 6, "the sequence")
    checks.equal(stats("named")["committed_offset"], 4, "the last offset")
    codes = [peer.declare("named"), peer.declare("named", "writer", 1), peer.declare("none", "", 2)]
    checks.equal(codes, [PRECONDITION_FAILED, PRECONDITION_FAILED, f.NO_STREAM], "further publishers")
    checks.equal([peer.code(Key.DELETE_PUBLISHER, b"\0") for _ in range(2)], [OK, f.NO_PUBLISHER], "DeletePublisher")
    publish(peer, entry(7, b"orphan"), code=f.NO_PUBLISHER)


def stats(stream: str) -> dict[str, int]:
    fields = connect().call(Key.STATS, text(stream))
    return {fields.text(): struct.unpack(">q", fields.take(8))[0] for _ in range(fields.number(4))}


def stored_offsets() -> None:
    create("stored")
    checks.equal({*stats("stored").values()}, {-1}, "the offsets of an empty stream")
    peer, name = connect(), text("app") + text("stored")
    checks.equal(peer.code(Key.QUERY_OFFSET, name), f.NO_OFFSET, "the code before any is stored")
    for offset in (7, 0):
        peer.send(Key.STORE_OFFSET, name, struct.pack(">Q", offset))
        wanted = struct.pack(">HQ", OK, offset)
        checks.until(lambda: peer.ask(Key.QUERY_OFFSET, name).rest == wanted, "it is stored")  # noqa: B023


def subscription_beyond_the_end_begins_there() -> None:
    publisher, peer = create("beyond", b"0"), connect("beyond")
    peer.subscribe("beyond", f.at_offset(3))
    publish(publisher, *(entry(number, b"new") for number in range(1, 5)))
    checks.equal(peer.chunk()[0], (1, b"new"), "the first message")


def subscription_at_a_future_time_begins_with_the_next_message() -> None:
    publisher, peer = create("future", b"0"), connect("future")
    # Without credit, the broker does not read the stream before the next message is in it.
    checks.equal(peer.subscribe("future", struct.pack(">Hq", 5, 4 * 10**12), credit=0), OK, "the code of Subscribe")
    publish(publisher, entry(1, b"1"))
    peer.credit(1)
    checks.equal(peer.chunk(), [(1, b"1")], "the first chunk")


def credit_counts_chunks() -> None:
    publisher, peer = create("credit", b"0"), connect("credit")
    codes = [peer.subscribe("none"), peer.subscribe("credit", credit=1), peer.subscribe("credit")]
    checks.equal(codes, [f.NO_STREAM, OK, f.SUBSCRIPTION_EXISTS], "the codes of Subscribe")
    checks.equal(peer.chunk(), [(0, b"0")], "the first chunk")
    publish(publisher, entry(1, b"1"))
    peer.call(Key.STATS, text("credit"))
    checks.equal(peer.kept[Key.DELIVER], [], "chunks without credit")
    peer.credit(1)
    checks.equal(peer.chunk(), [(1, b"1")], "the second chunk")
    checks.equal([peer.code(Key.UNSUBSCRIBE, b"\0") for _ in range(2)], [OK, f.NO_SUBSCRIPTION], "Unsubscribe")
    peer.credit(1)
    checks.equal(peer.expect(Key.CREDIT | f.RESPONSE).number(2), f.NO_SUBSCRIPTION, "the answer to more credit")


def deletion_ends_publishers_and_subscriptions() -> None:
    publisher, reader = create("ending"), connect("ending")
    reader.subscribe("ending", credit=0)
    connect().call(Key.DELETE, text("ending"))
    for peer in (publisher, reader):
        notice = peer.expect(Key.METADATA_UPDATE)
        checks.equal((notice.number(2), notice.text()), (f.NOT_AVAILABLE, "ending"), "MetadataUpdate")
    publish(publisher, entry(0, b"late"), code=f.NO_PUBLISHER)
    checks.equal(reader.code(Key.UNSUBSCRIBE, b"\0"), f.NO_SUBSCRIPTION, "the code of Unsubscribe")


def answer_update(peer: Peer, is_active: bool, start: bytes = b"\0\0") -> None:
    update = peer.expect(Key.CONSUMER_UPDATE)
    checks.equal(update.rest[4:], bytes([0, is_active]), "the subscription and the state in ConsumerUpdate")
    peer.send(Key.CONSUMER_UPDATE | f.RESPONSE, update.take(4), struct.pack(">H", OK), start)


def single_active_consumers_take_turns() -> None:
    publisher, first, second = create("single", b"0"), connect("single"), connect("single")
    publish(publisher, entry(1, b"1"))
    nameless = first.subscribe("single", properties={"single-active-consumer": "true"})
    checks.equal(nameless, PRECONDITION_FAILED, "the code for a consumer without a name")
    checks.equal([peer.subscribe("single", properties=SINGLE) for peer in (first, second)], [OK, OK], "Subscribe")
    answer_update(first, True, f.FIRST)
    checks.equal(first.messages(2), [(0, b"0"), (1, b"1")], "what the first gets")
    first.close()
    answer_update(second, True, f.at_offset(1))
    checks.equal(second.messages(1), [(1, b"1")], "what the second gets")


def partition_moves_once_its_reader_has_answered() -> None:
    create_super(connect(), "shared", "01")
    first, second, properties = connect("shared-1"), connect("shared-1"), SINGLE | {"super-stream": "shared"}
    first.subscribe("shared-1", properties=properties)
    answer_update(first, True, f.FIRST)
    second.subscribe("shared-1", properties=properties)
    while not first.kept[Key.CONSUMER_UPDATE]:
        first.read()
    second.call(Key.STATS, text("shared-1"))
    checks.equal(second.kept[Key.CONSUMER_UPDATE], [], "updates before the first has answered")
    answer_update(first, False)
    answer_update(second, True, f.FIRST)


def permissions() -> None:
    create("guarded", b"0")
    create_super(connect(), "wide", "0")
    stream, name = text("guarded"), text("app") + text("guarded")
    for kind, expected in (
        ("configure", "Create"),
        ("write", "DeclarePublisher Metadata Partitions Route"),
        ("read", "Metadata Partitions QueryOffset QuerySequence Resolve Stats Subscribe"),
    ):
        API.call("PUT", f"users/{kind}", {"password": kind, "tags": ""})
        API.call("PUT", f"permissions/%2f/{kind}", {"configure": "^$", "write": "^$", "read": "^$", kind: ".*"})
        peer = connect("guarded", kind)
        peer.send(Key.STORE_OFFSET, text(kind), stream, bytes(8))
        codes = {
            "Create": peer.code(Key.CREATE, stream, pairs()),
            "CreateSuper": create_super(peer, "wide", "0"),
            "DeclarePublisher": peer.declare("guarded"),
            "DeleteSuper": peer.code(Key.DELETE_SUPER, text("wide")),
            "Metadata": peer.leader("guarded"),
            "Partitions": peer.code(Key.PARTITIONS, text("wide")),
            "QueryOffset": peer.code(Key.QUERY_OFFSET, name),
            "QuerySequence": peer.code(Key.QUERY_SEQUENCE, name),
            "Resolve": peer.code(Key.RESOLVE, stream, f.FIRST, pairs()),
            "Route": peer.code(Key.ROUTE, text("0"), text("wide")),
            "Stats": peer.code(Key.STATS, stream),
            "Subscribe": peer.subscribe("guarded"),
        }
        checks.equal(" ".join(key for key, code in codes.items() if code != REFUSED), expected, f"what {kind} allows")
    checks.equal(connect(user="powerless").code(Key.DELETE, stream), REFUSED, "the code of Delete")
    checks.until(lambda: peer.code(Key.QUERY_OFFSET, text("read"), stream) == OK, "the reader's offset is stored")
    checks.equal(peer.code(Key.QUERY_OFFSET, text("write"), stream), f.NO_OFFSET, "the writer's offset")


def closing_code(peer: Peer, sent: bytes) -> int:
    peer.socket.sendall(sent)
    return int.from_bytes(peer.expect(Key.CLOSE).take(6)[4:], "big")


def unknown_and_large_frames_end_the_connection() -> None:
    checks.equal(closing_code(connect(), sized(b"\0\x63\0\1")), f.UNKNOWN_FRAME, "an unknown key")
    checks.equal(closing_code(connect(), b"\x7f\0\0\0\0\2\0\1"), f.TOO_LARGE, "a large frame")


def malformed_frames_end_the_connection() -> None:
    checks.equal(closing_code(Peer(ADDRESS), b"GET / HTTP/1.1\r\n"), f.TOO_LARGE, "another protocol")
    early = sized(b"\0\x0e\0\1\0\0\0\1" + text("malformed"))
    checks.equal(closing_code(Peer(ADDRESS).greet(), early), f.UNKNOWN_FRAME, "a command before the login")
    checks.equal(closing_code(connect(), sized(b"\0\x0f\0\1\0\0\0\1\x7f\xff\xff\xff")), f.UNKNOWN_FRAME, "a count")
    cut = sized(b"\0\2\0\1\0" + array([entry(0, b"whole"), entry(1, b"cut")[:-1]]))
    checks.equal(closing_code(create("malformed"), cut), f.UNKNOWN_FRAME, "an entry that is cut")
    checks.equal(stats("malformed")["committed_offset"], -1, "the last offset")


def refused_frame_stores_nothing_and_spares_its_neighbours() -> None:
    peer, plain = create("refusing"), sized(b"a") + sized(b"b")
    forged = b"\0\x53\x73\xc0\x08\x02\x40\xa0\x04root" + data(b"forged")
    bad = [
        f.sub_entry(1, 1, 2, 10, b"no gzip"),
        f.sub_entry(1, 1, 2, 10, gzip.compress(bytes(1 << 20))),
        f.sub_entry(1, 1, 2, 1 << 30, gzip.compress(plain)),
        f.sub_entry(1, 0, 3, 10, plain),
        f.sub_entry(1, 7, 2, 10, plain),
        entry(1, forged),
    ]
    for wrong in bad:
        sent = [[entry(2, b"before")], [entry(0, b"with it"), wrong], [f.sub_entry(3, 0, 2, 10, plain)]]
        peer.socket.sendall(b"".join(sized(b"\0\2\0\1\0" + array(entries)) for entries in sent))
        code = REFUSED if forged in wrong else PRECONDITION_FAILED
        checks.equal(peer.outcomes(4), {0: code, 1: code, 2: OK, 3: OK}, f"the outcomes around {wrong[:30]!r}")
    checks.equal(read("refusing", 18), list(enumerate([b"before", b"a", b"b"] * 6)), "what is stored")


def chunks_fit_the_frame_limit_and_end_at_gaps() -> None:
    publisher, values = create("chunks"), "aab-a" * 20
    filtered = [b"\xff\xff" if value == "-" else text(value) for value in values]
    publish(publisher, *(struct.pack(">Q", n) + it + sized(bytes(100)) for n, it in enumerate(filtered)), version=2)
    small = connect("chunks", frame_max=1024)
    small.subscribe("chunks")
    counts = list[int]()
    while sum(counts) < len(values):
        counts.append(len(small.chunk()))
    checks.true(1 < max(counts) <= (1024 - 57) // 104, f"chunks have several messages, and fit: {counts}")
    for properties, wanted in (({"filter.0": "a"}, "a"), ({"filter.0": "b", "match-unfiltered": "true"}, "b-")):
        peer, offsets = connect("chunks"), [offset for offset, value in enumerate(values) if value in wanted]
        peer.subscribe("chunks", credit=1, properties=properties)
        checks.equal([offset for offset, _ in peer.messages(len(offsets))], offsets, f"the offsets for {properties}")


def backlog_comes_in_large_chunks() -> None:
    publisher = create("backlog")
    for first in range(0, 20_000, 5_000):
        publish(publisher, *(entry(number, bytes(100)) for number in range(first, first + 5_000)))
    peer = connect("backlog")
    peer.subscribe("backlog", credit=8)
    counts = [len(peer.chunk()) for _ in range(8)]
    # A chunk also ends where the frames above arrived a second apart.
    checks.true(sum(count < 500 for count in counts) <= 3, f"most chunks are large: {counts}")


def zipped(number: int, messages: list[bytes], overstated: int = 0) -> bytes:
    plain = b"".join(map(sized, messages))
    return f.sub_entry(number, 1, len(messages), len(plain) + overstated, gzip.compress(plain))


def partly_repeated_frame_stores_only_what_is_new() -> None:
    peer = create("partly", b"0", b"1", b"2", reference="writer")
    again = [entry(1, b"again"), zipped(2, [b"again"] * 2)]
    publish(peer, *again, zipped(5, [b"3", b"4"]), entry(4, b"late"), entry(6, b"5"))
    publish(peer, entry(8, b"6"), zipped(7, [b"late"]), entry(9, b"7"))
    checks.equal(read("partly", 8), [(number, b"%d" % number) for number in range(8)], "what is stored")


def sub_entries_stay_compressed_for_those_who_ask() -> None:
    messages = [data(b"%1000d" % number) for number in range(201)]
    publish(create("zipped"), zipped(0, messages[:100]), entry(1, messages[100]), zipped(2, messages[101:], 5))
    asking = {"unpack-sub-entries": "false"}
    for properties, frame_max, first, is_compressed in (
        (asking, 1 << 20, 0, True),
        (None, 1 << 20, 0, False),
        (asking, 1 << 20, 7, False),
        (asking, 1100, 0, False),
    ):
        peer, case = connect("zipped", frame_max=frame_max), f"{properties} from {first} in frames of {frame_max}"
        peer.subscribe("zipped", f.at_offset(first), properties=properties)
        checks.true(peer.messages(201 - first) == list(enumerate(messages))[first:], f"the messages for {case}")
        checks.equal(peer.entry_bytes < 10_000, is_compressed, f"whether they are compressed for {case}")


def small_frames_share_a_chunk() -> None:
    publisher, peer = create("sharing"), connect("sharing")
    for number in range(12):
        publish(publisher, *(entry(index, b"m") for index in range(1 + number % 3)))
    peer.subscribe("sharing")
    counts = list[int]()
    while sum(counts) < 24:
        counts.append(len(peer.chunk()))
    checks.true(max(counts) > 3, f"a chunk has several frames: {counts}")


def filters_cost_few_credits() -> None:
    publisher = create("inexact")
    for values in ("bc" * 50, "abc" * 3333):
        entries = (struct.pack(">Q", n) + text(value) + sized(data(b"m")) for n, value in enumerate(values))
        publish(publisher, *entries, version=2)
    for platform, asked, is_exact in (
        ("", {"exact-filters": "false"}, False),
        ("Golang", {"exact-filters": "false"}, False),
        ("Java", {}, True),
        ("Python", {}, True),
    ):
        peer, offsets = Peer(str(publisher.leader("inexact")), platform).log_in().open(), [0]
        peer.subscribe("inexact", credit=24 if is_exact else 2, properties={"filter.0": "a", **asked})
        while offsets[-1] < 10_096:
            offsets += [offset for offset, _ in peer.chunk()]
        checks.true(offsets[1:] == [*range(100, 10_099, 3 if is_exact else 1)], f"the offsets for {platform} {asked}")


def filtered_consumer_is_never_far_behind_its_chunks() -> None:
    publisher = create("behind")
    entries = (struct.pack(">Q", n) + text(value) + sized(data(b"m")) for n, value in enumerate("ab" * 2000))
    publish(publisher, *entries, version=2)
    for platform, most in (("Python", 512), ("Golang", 1), (".NET", 1)):
        peer = Peer(str(publisher.leader("behind")), platform).log_in().open()
        peer.subscribe("behind", credit=1, properties={"filter.0": "a"})
        for _ in range(12):
            peer.messages(50)
            peer.call(Key.STATS, text("behind"))
            waiting = len(peer.kept[Key.DELIVER])
            checks.true(waiting <= most, f"expected at most {most} unread chunks for {platform}, got {waiting}")


def properties_may_fill_a_frame_of_amqp() -> None:
    def message(size: int) -> bytes:
        return b"\0\x53\x74\xd1" + sized(b"\0\0\0\2\xa1\1k\xb1" + sized(b"v" * size)) + data(b"m")

    peer = create("described", large := message(70_000))
    for frame_max in (1 << 20, 4096):
        reader = connect("described", frame_max=frame_max)
        reader.subscribe("described")
        checks.true(reader.chunk() == [(0, large)], "the message is as published")
    publish(peer, entry(1, message(140_000)), code=PRECONDITION_FAILED)


def subscriptions_begin_exactly() -> None:
    publisher = create("starts", b"0", b"1")
    later = time.time_ns() // 10**6 + 1
    checks.until(lambda: time.time_ns() // 10**6 >= later, "the clock has moved")
    publish(publisher, entry(2, b"2"), entry(3, b"3"))
    since = struct.pack(">Hq", 5, later)
    for start, offset in ((f.FIRST, 0), (f.at_offset(1), 1), (since, 2), (f.LAST, 3)):
        checks.equal(read("starts", 1, start)[0][0], offset, f"the first offset for {start!r}")
        resolved = connect().call(Key.RESOLVE, text("starts"), start, pairs()).rest
        checks.equal(resolved, f.at_offset(offset), f"the offset that {start!r} resolves to")
    peer = connect("starts")
    resolved = peer.call(Key.RESOLVE, text("starts"), f.at_offset(99), pairs()).rest
    checks.equal(resolved, f.at_offset(4), "what an offset beyond the end resolves to")
    peer.subscribe("starts", f.NEXT)
    publish(publisher, entry(4, b"4"))
    checks.equal(peer.chunk(), [(4, b"4")], "the next message")


def offsets_are_kept_up_to_a_limit_that_ends_the_connection() -> None:
    # The offsets are those of messages, because a change of leader lowers an offset beyond the end.
    peer, stream = create("names"), text("names")
    thousand = sized(b"a") * 1000
    publish(peer, *(f.sub_entry(number, 0, 1000, len(thousand), thousand) for number in range(100)))
    for number in range(100_000):
        peer.send(Key.STORE_OFFSET, text(str(number)), stream, struct.pack(">Q", number))
        # A query waits for all earlier offsets. On a busy machine, 100,000 take longer than one reply may.
        if number % 5000 == 0:
            peer.call(Key.QUERY_OFFSET, text(str(number)), stream)
    for number in (0, 1099, 99_999):
        checks.equal(peer.call(Key.QUERY_OFFSET, text(str(number)), stream).number(8), number, "a stored offset")
    peer.send(Key.STORE_OFFSET, text("one more"), stream, bytes(8))
    closed = peer.expect(Key.CLOSE)
    closed.take(4)
    checks.equal(closed.number(2), PRECONDITION_FAILED, "the code of Close")
    connect().call(Key.DELETE, stream)


def partitions_have_any_names() -> None:
    peer, name = create("taken"), text("compass")
    for names in (["west"], ["west", "west"], ["west", "amq.east"], ["west", "taken"]):
        checks.true(create_super(peer, "compass", "we", names) != OK, f"{names} are refused")
        checks.equal(peer.leader("west"), f.NO_STREAM, f"what is left of {names}")
    checks.equal(create_super(peer, "compass", "we", ["west", "east"]), OK, "the code of CreateSuperStream")
    checks.equal(peer.call(Key.PARTITIONS, name).texts(), ["west", "east"], "the partitions")
    checks.equal(peer.call(Key.ROUTE, text("e"), name).texts(), ["east"], "the route")
    peer.call(Key.DELETE_SUPER, name)
    checks.equal([peer.leader("west"), peer.leader("east")], [f.NO_STREAM] * 2, "the codes after the deletion")


def keys_lead_to_the_same_partitions_whatever_others_bind_or_delete() -> None:
    peer = create("bystander")
    create_super(peer, "lasting", "012")
    API.call("POST", "bindings/%2f/e/lasting/q/bystander", {"routing_key": "1"})
    checks.equal(peer.call(Key.ROUTE, text("1"), text("lasting")).texts(), ["lasting-1"], "the route")
    peer.call(Key.DELETE, text("lasting-0"))
    names = peer.call(Key.PARTITIONS, text("lasting")).texts()
    checks.equal(names, [f"lasting-{key}" for key in "012"], "the partitions")


def silent_client_gets_heartbeats_and_is_dropped() -> None:
    peer = Peer(ADDRESS).log_in(heartbeat=1).open()
    peer.await_end()
    checks.true(peer.kept[Key.HEARTBEAT], "the broker has sent a heartbeat")


def invalid_definitions_are_refused() -> None:
    peer = connect()
    for arguments in ({"max-age": "soon"}, {"max-length-bytes": "many"}, {"queue-type": "quorum"}):
        checks.equal(peer.code(Key.CREATE, text("invalid"), pairs(arguments)), PRECONDITION_FAILED, f"{arguments}")
    checks.equal(create_super(peer, "invalid", "00", ["invalid", "other"]), PRECONDITION_FAILED, "a repeated key")
    checks.equal(peer.leader("invalid"), f.NO_STREAM, "the code of Metadata")


checks.run(
    logins,
    definitions,
    partitions_have_any_names,
    any_bytes_return_unchanged,
    repeated_ids_are_confirmed_and_not_stored,
    stored_offsets,
    subscription_beyond_the_end_begins_there,
    credit_counts_chunks,
    deletion_ends_publishers_and_subscriptions,
    single_active_consumers_take_turns,
    partition_moves_once_its_reader_has_answered,
    permissions,
    unknown_and_large_frames_end_the_connection,
)
if os.environ["POSTHOUSE"] != "rabbitmq":
    checks.run(
        malformed_frames_end_the_connection,
        refused_frame_stores_nothing_and_spares_its_neighbours,
        chunks_fit_the_frame_limit_and_end_at_gaps,
        backlog_comes_in_large_chunks,
        partly_repeated_frame_stores_only_what_is_new,
        sub_entries_stay_compressed_for_those_who_ask,
        small_frames_share_a_chunk,
        filters_cost_few_credits,
        filtered_consumer_is_never_far_behind_its_chunks,
        properties_may_fill_a_frame_of_amqp,
        subscriptions_begin_exactly,
        subscription_at_a_future_time_begins_with_the_next_message,
        keys_lead_to_the_same_partitions_whatever_others_bind_or_delete,
        offsets_are_kept_up_to_a_limit_that_ends_the_connection,
        silent_client_gets_heartbeats_and_is_dropped,
        invalid_definitions_are_refused,
    )
