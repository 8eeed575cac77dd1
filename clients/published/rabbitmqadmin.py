"""The tests that rabbitmqadmin was published with: published/rabbitmqadmin.py, with posthouse's binary in POSTHOUSE.

They know no other ports than RabbitMQ's own, so they run with a broker in a network of their own.
"""

import fcntl
import os
import socket
import struct
import subprocess
import sys
import tempfile

import brokers
import rust

# From <linux/sockios.h> and <linux/if.h>.
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def main():
    isolating = ["unshare", "--net", *([] if os.geteuid() == 0 else ["--map-root-user"])]
    if sys.argv[1:] != ["isolated"] and subprocess.run([*isolating, "true"], stderr=subprocess.DEVNULL).returncode == 0:
        os.execvp(isolating[0], [*isolating, sys.executable, __file__, "isolated"])
    if sys.argv[1:] == ["isolated"]:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as loopback:
            fcntl.ioctl(loopback, SIOCSIFFLAGS, struct.pack("16sh", b"lo", IFF_UP))
    binary = os.environ["POSTHOUSE"]
    # Their shovels and upstreams run, and not every machine lets them have a network of their own.
    os.environ["POSTHOUSE__LINKS__ALLOWED_HOSTS"] = "localhost"
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w+") as log:
        environment = {**rust.quick_environment(binary, f"{directory}/tls"), "TEST_STATS_DELAY": "0"}
        process, _ = brokers.start_posthouse(
            binary, f"{directory}/data", "127.0.0.1:5672", log, "--http", "127.0.0.1:15672"
        )
        try:
            # One at a time, because some change the policies of all virtual hosts.
            command = [*rust.published_tests("rabbitmqadmin"), "--", "--test-threads=1", *rust.skips("rabbitmqadmin")]
            if brokers.IN_CLUSTER in os.environ:
                # It asks a node whether it listens on the load balancer's port.
                command.append("--skip=test_health_check_port_listener_succeeds")
            code = subprocess.run(command, env=environment).returncode
        finally:
            brokers.stop_posthouse(process)
    sys.exit(code)


main()
