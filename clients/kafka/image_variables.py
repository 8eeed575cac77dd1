"""The variables and volumes of Kafka's images, with a temporary directory as the container's file system.

kafka/image_variables.py     with posthouse's binary in POSTHOUSE
"""

import os
import pathlib
import re
import subprocess
import tempfile
import tomllib

import brokers
import checks
from by_hand import Peer, batch
from kafka.protocol.metadata import MetadataRequest

DOCKERFILE = (pathlib.Path(__file__).parents[2] / "packaging/Dockerfile").read_text()
STAGES = dict(re.findall(r"(?ms)^FROM \S+ AS (\w+)$(.*?)(?=^FROM|\Z)", DOCKERFILE))
IN_IMAGE = dict(re.findall(r"(POSTHOUSE__\w+)=(true|false)", STAGES["base"] + STAGES["kafka"]))
VOTER = "KAFKA_NODE_ID=2 KAFKA_CONTROLLER_QUORUM_VOTERS=1@a:2,2@b:2 KAFKA_LISTENERS=PLAINTEXT://:1,CONTROLLER://:2"
SASL_AUTHENTICATION_FAILED = 58


def config(variables: str, file: str = "empty", is_image: bool = True) -> subprocess.CompletedProcess[str]:
    with tempfile.TemporaryDirectory() as root:
        pathlib.Path(root, file).parent.mkdir(parents=True, exist_ok=True)
        pathlib.Path(root, file).touch()
        env = dict(re.findall(r"([A-Z_]+)=(.*?)(?= [A-Z]|$)", variables))
        env |= IN_IMAGE | {"POSTHOUSE_KAFKA_ROOT": root} if is_image else {}
        return subprocess.run([os.environ["POSTHOUSE"], "config"], env=env, capture_output=True, text=True, check=False)


def variables_become_settings() -> None:
    listeners = "kafka.named_listeners"
    for variables, setting, expected in (
        ("", listeners, ["plaintext 0.0.0.0:9092 advertise=localhost login=none"]),
        ("KAFKA_ADVERTISED_HOST_NAME=a KAFKA_PORT=1", listeners, ["plaintext 0.0.0.0:1 advertise=a login=none"]),
        ("KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://a:1", listeners, ["plaintext 0.0.0.0:1 advertise=a:1 login=none"]),
        (VOTER, listeners, ["plaintext 0.0.0.0:1 login=none"]),
        (VOTER, "cluster.peers", ["a:2", "b:2"]),
        ("", "kafka.retention", "604800s"),
        ("KAFKA_LOG_RETENTION_HOURS=3", "kafka.retention", "10800s"),
        ("KAFKA_LOG_RETENTION_HOURS=3 KAFKA_LOG_RETENTION_MS=-1", "kafka.retention", "none"),
        ("KAFKA_CFG_NUM_PARTITIONS=3", "kafka.partitions", 3),
        ("KAFKA_NUM_PARTITIONS=3 POSTHOUSE__KAFKA__PARTITIONS=4", "kafka.partitions", 4),
        ("KAFKA_MESSAGE_MAX_BYTES=2000000000", "amqp.max_message_size", "100MiB"),
    ):
        done, (section, key) = config(variables), setting.split(".")
        checks.equal(done.stderr, "", f"the error with {variables}")
        checks.equal(tomllib.loads(done.stdout)[section][key], expected, f"{setting} with {variables}")
    printed = config("KAFKA_JMX_PORT=1 KAFKA_NUM_PARTITIONS=3", "bitnami/mounted").stdout
    for text in ("no effect: KAFKA_JMX_PORT\n", "plaintext needs no login", "/bitnami/kafka/data/posthouse"):
        checks.true(text in printed, f"the settings have {text!r}")
    outside = tomllib.loads(config(VOTER, is_image=False).stdout)
    checks.equal(outside["kafka"]["named_listeners"], [], "the listeners outside the image")


def start_stops_with_the_cause() -> None:
    named = "POSTHOUSE__KAFKA__NAMED_LISTENERS=a 0.0.0.0:1"
    for done, cause in (
        (config("KAFKA_LISTENERS=A://:1"), "security protocols"),
        (config("KAFKA_LISTENERS=a:1"), "NAME://HOST:PORT"),
        (config("KAFKA_LISTENERS=SSL://:1"), "key stores"),
        (config("KAFKA_LISTENERS=SASL_PLAINTEXT://:1"), "JAAS"),
        (config("KAFKA_AUTHORIZER_CLASS_NAME=a"), "ACLs"),
        (config("KAFKA_LOG_CLEANUP_POLICY=compact"), "cleanup.policy"),
        (config("KAFKA_PROCESS_ROLES=broker"), "separate controllers"),
        (config("KAFKA_ZOOKEEPER_CONNECT=a KAFKA_BROKER_ID=2"), "several brokers"),
        (config(f"{VOTER} KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:SSL"), "SECRET_FILE"),
        (config(VOTER.replace("PLAINTEXT", "SASL_PLAINTEXT") + " POSTHOUSE__AUTH__DEFAULT_USER=a"), "SECRET_FILE"),
        (config("POSTHOUSE__AUTH__ANONYMOUS_USER=none"), "auth.anonymous_user"),
        (config("KAFKA_LOG_DIRS=/a", "a/meta.properties"), "Kafka's data"),
        (config("", "mnt/shared/config/server.properties"), "does not read"),
        (config(f"{named} login=none", is_image=False), "image for Kafka"),
        (config(f"{named} POSTHOUSE__SERVER__PROFILE=hardened", is_image=False), "hardened"),
    ):
        checks.true(done.returncode != 0 and cause in done.stderr, f"expected {cause!r}, got {done.stderr!r}")


def remote(port: int) -> Peer:
    """A connection that comes from another machine, according to its PROXY header."""
    peer = Peer(f"127.0.0.1:{port}")
    peer.socket.sendall(f"PROXY TCP4 192.0.2.1 127.0.0.1 1 {port}\r\n".encode())
    return peer


def only_plaintext_admits_remote_clients_without_a_login() -> None:
    plain, sasl = brokers.free_ports(2)
    with tempfile.TemporaryDirectory() as root:
        os.environ |= IN_IMAGE | {
            "POSTHOUSE_KAFKA_ROOT": root,
            "POSTHOUSE__AUTH__DEFAULT_USER": "guest",
            "POSTHOUSE__KAFKA__PROXY_PROTOCOL": "true",
            "KAFKA_LISTENERS": f"PLAINTEXT://localhost:{plain},SASL_PLAINTEXT://localhost:{sasl}",
        }
        with brokers.posthouse(os.environ["POSTHOUSE"], pathlib.Path(root, "data"), []):
            with remote(plain) as peer:
                peer.metadata("open", may_create=True)
                checks.equal(peer.produce("open", batch([b"v"])).error_code, 0, "the error of Produce")
            with remote(sasl) as peer:
                checks.equal(peer.log_in("guest"), SASL_AUTHENTICATION_FAILED, "the error of a remote guest")
            with remote(sasl) as peer:
                peer.send(MetadataRequest(topics=None), 12)
                checks.equal(peer.receive_bytes(), None, "the answer without SASL")


checks.run(variables_become_settings, start_stops_with_the_cause, only_plaintext_admits_remote_clients_without_a_login)
