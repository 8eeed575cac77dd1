"""Setup scripts for both versions of rabbitmqadmin, with the programs laid out as in the drop-in image."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import brokers
import rust
from install import ROOT

SCRIPT = r"""
admin() { rabbitmqadmin -H 127.0.0.1 -P "$PORT" "$@"; }
has() { grep -F -- "$1" >/dev/null; }

# Version 2, with the noun first and with the verb first.
admin vhosts declare --name shop
admin declare user --name app --password a=b --tags administrator
admin --vhost shop declare permissions --user app --configure '.*' --read '.*' --write '.*'
app() { admin -u app -p a=b -V shop "$@"; }
app exchanges declare --name events --type topic --durable true
app declare queue --name=orders --type quorum --arguments '{"x-max-length":9}'
app declare binding --source events --destination-type queue --destination orders --routing-key 'order.#'
app policies declare --name ttl --pattern '^orders' --apply-to queues --definition '{"message-ttl":600000}'
app publish message -e events -k order.new -m from=two
app --non-interactive list queues | has orders
app list feature_flags | has quorum_queue
app health_check local_alarms
app export definitions --file two.json
app definitions import --file two.json
app queues --help | has declare
if app delete queue --name missing; then exit 1; fi

# Version 1.
app declare queue name=old durable=true
app declare binding source=events destination=old routing_key=old
echo from-one | app publish exchange=events routing_key=old
app get queue=orders | has from=two
app get messages --queue old | has from-one
app export one.json
app -q import one.json
app purge queue name=old
test "$(app -f bash list queues)" = 'old orders'
if app delete queue name=missing; then exit 1; fi

# A line that fits both keeps the output of version 1, unless its settings are those of version 2.
app list queues | has '| orders |'
printf '[default]\nusername = app\npassword = a=b\nvhost = shop\n' > .rabbitmqadmin.conf
admin list queues | has '| orders |'
printf '[default]\nusername = "app"\npassword = "a=b"\n' > .rabbitmqadmin.conf
admin -V shop list queues | has orders
rm .rabbitmqadmin.conf
export RABBITMQADMIN_TARGET_VHOST=shop
admin -u app -p a=b list queues | has quorum
app list queues name | has '| orders |'
"""


def main() -> None:
    binary, (port,) = os.environ["POSTHOUSE"], brokers.free_ports(1)
    with tempfile.TemporaryDirectory() as home, brokers.posthouse(binary, options=("--http", f"127.0.0.1:{port}")):
        shutil.copy(ROOT / "packaging/rabbitmq/rabbitmqadmin", home)
        Path(home, "rabbitmqadmin-v1").symlink_to("/usr/bin/rabbitmqadmin")
        Path(home, "rabbitmqadmin-v2").symlink_to(rust.TARGET / "debug/rabbitmqadmin")
        environment = rust.quick_environment(binary, f"{home}/tls")
        environment |= {"HOME": home, "PATH": f"{home}:{os.environ['PATH']}", "PORT": str(port)}
        subprocess.run(["bash", "-eux", "-o", "pipefail"], input=SCRIPT.encode(), cwd=home, env=environment, check=True)


if __name__ == "__main__":
    main()
