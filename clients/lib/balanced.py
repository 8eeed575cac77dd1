"""Three nodes behind a load balancer, in the place of one broker.

    lib/balanced.py BINARY serve --data-dir DIR --amqp ADDRESS [FLAG VALUE...]

Each listener's address is that of a relay to all nodes. The first node has DIR and the configuration file, and the
others have directories beside it. The nodes stop on SIGTERM, and are killed when this program is.
"""

import pathlib
import signal
import subprocess
import sys
import time

import brokers
from queue_homes import QueueHome
from relay import Address, Relay

NODES = 3
LOOPBACK = "127.0.0.1"
LISTENERS = {"--amqp", "--amqps", "--mqtt", "--mqtts", "--web-mqtt", "--http", "--https", "--metrics"}
LISTENERS |= {"--openwire", "--stomp", "--web-stomp"}
LISTENERS |= {"--kafka", "--kafkas", "--stream"}


def main() -> int:
    binary, _, *words = sys.argv[1:]
    flags = dict(zip(words[::2], words[1::2], strict=True))
    relayed = [flag for flag, value in flags.items() if flag in LISTENERS and value != "off"]
    ports = iter(brokers.free_ports(NODES * (len(relayed) + 1)))
    behind = {flag: [(LOOPBACK, next(ports)) for _ in range(NODES)] for flag in relayed}
    members = memberships(flags["--data-dir"], list(ports))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    nodes = []
    try:
        for index, membership in enumerate(members):
            own = {flag: value for flag, value in flags.items() if index == 0 or flag != "--config"}
            own |= {flag: text_of(addresses[index]) for flag, addresses in behind.items()}
            nodes.append(start(binary, own | membership))
        for membership in members:
            waiting = [binary, "ctl", "--data-dir", membership["--data-dir"], "await_online_nodes", str(NODES)]
            subprocess.run(waiting, check=True, stdout=subprocess.DEVNULL)
        # Otherwise leaders move half a minute later, and whatever is requeued just then is not counted.
        rebalancing = [binary, "ctl", "--data-dir", flags["--data-dir"], "rebalance"]
        subprocess.run(rebalancing, check=True, stdout=subprocess.DEVNULL)
        amqp = behind.pop("--amqp")
        for flag, addresses in behind.items():
            # Not the node that the first AMQP client reaches.
            Relay(address_of(flags[flag]), addresses[1:] + addresses[:1])
        relay = Relay(address_of(flags["--amqp"]), amqp, lambda index: QueueHome(amqp[index - 1]))
        print(f"listening for AMQP 0-9-1 on {text_of(relay.address)}", flush=True)
        while all(node.poll() is None for node in nodes):
            time.sleep(0.5)
        print("a node has ended by itself", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        for node in nodes:
            node.terminate()
        return max((abs(node.wait()) for node in nodes), default=0)


def memberships(data: str, free_ports: list[int]) -> list[dict[str, str]]:
    """The flags that make each node a member. A cluster that is started again keeps its addresses."""
    secret, peers = pathlib.Path(f"{data}-secret"), pathlib.Path(f"{data}-peers")
    if not peers.exists():
        secret.write_text("a secret that all nodes have")
        peers.write_text(",".join(text_of((LOOPBACK, port)) for port in free_ports))
    return [
        {
            "--data-dir": data if number == 1 else f"{data}-{number}",
            "--storage": "log",
            "--node-name": f"rabbit@node{number}",
            "--cluster": address,
            "--cluster-peers": peers.read_text(),
            "--cluster-secret-file": str(secret),
        }
        for number, address in enumerate(peers.read_text().split(","), start=1)
    ]


def start(binary: str, flags: dict[str, str]) -> subprocess.Popen[bytes]:
    words = [word for pair in flags.items() for word in pair]
    return subprocess.Popen(["setpriv", "--pdeathsig", "KILL", binary, "serve", *words], stdout=subprocess.DEVNULL)


def address_of(text: str) -> Address:
    host, _, port = text.rpartition(":")
    return host, int(port)


def text_of(address: Address) -> str:
    return f"{address[0]}:{address[1]}"


if __name__ == "__main__":
    sys.exit(main())
