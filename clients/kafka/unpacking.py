"""Compressed batches wait for memory before they are decompressed.

kafka/unpacking.py     with posthouse's binary in POSTHOUSE
"""

import os

import checks
from by_hand import Peer, batch, production
from kafka.protocol.producer import ProduceResponse
from kafka_nodes import started
from topics import topic

GZIP = 1

# Otherwise the allocator keeps freed memory for a second, and the peak depends on the speed of the machine.
os.environ["MIMALLOC_PURGE_DELAY"] = "0"


def small_requests_that_unpack_to_much_stay_near_the_watermark() -> None:
    with started(1) as [node]:
        node.ctl("set_vm_memory_high_watermark", "absolute", "128MB")
        name, records = topic("packed", uri=node.uri), batch([bytes(100_000)] * 300, compression=GZIP)
        peers, before = [Peer(node.kafka) for _ in range(5)], node.peak_mib()
        sent = [(peer, peer.send(production(name, records), 9)) for peer in peers * 4]
        answers = [peer.receive(ProduceResponse, 9, number).responses[0] for peer, number in sent]
        offsets = sorted(answer.partition_responses[0].base_offset for answer in answers)
        checks.equal(offsets, list(range(0, 6_000, 300)), "the offsets of the batches")
        grown = node.peak_mib() - before
        checks.true(grown < 210, f"expected less than 210 MiB more to be resident, got {grown}")


checks.run(small_requests_that_unpack_to_much_stay_near_the_watermark)
