"""Kafka's clients on a broker for production: TLS, SCRAM, tokens, a web service, schemas and an audit log.

kafka/operating.py     with posthouse's binary in POSTHOUSE
"""

import http.server
import json
import os
import pathlib
import subprocess
import tempfile
import threading
import time
import urllib.parse
import urllib.request

import brokers
import checks
import tokens
from by_hand import Peer, batch, production, values_of
from kafka.protocol.metadata import MetadataRequest
from kafka.protocol.producer import ProduceResponse
from kafka_nodes import Node, started
from topics import PATIENCE_SECONDS, Settings, codes, first_error, login, produce, topic

UNKNOWN_TOPIC, NOT_AUTHORIZED, INVALID_RECORD = 3, 29, 87
ADVERTISED = "localhost"


class Backend(http.server.BaseHTTPRequestHandler):
    """The web service that lets the user `asked` in, and allows it the names that contain `allowed`."""

    def do_POST(self) -> None:
        form = dict(urllib.parse.parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        answer = b"allow" if form["username"] == "asked" and "allowed" in form.get("name", "allowed") else b"deny"
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_: object) -> None:
        pass


def run(*command: str, stdin: bytes = b"") -> bytes:
    return subprocess.run(command, input=stdin, check=True, stdout=subprocess.PIPE).stdout


def prepare(files: str, backend: str) -> dict[str, str]:
    """Makes keys and certificates; returns the broker's settings."""
    run(os.environ["POSTHOUSE"], "ctl", "make_certificates", files)
    run(os.environ["POSTHOUSE"], "audit", "make_key", f"{files}/audit.key")
    return {
        "AUDIT__DIR": f"{files}/audit",
        "AUDIT__SIGNING_KEY": f"{files}/audit.key",
        "AUTH__ANONYMOUS_USER": "none",
        "AUTH__BACKENDS": "internal,http",
        "AUTH__SCRAM": "true",
        **{f"AUTH_HTTP__{kind.upper()}_PATH": f"{backend}/{kind}" for kind in ("user", "vhost", "resource")},
        **tokens.make_key(files),
        "KAFKA__ADVERTISED_HOST": ADVERTISED,
        "KAFKA__PARTITIONS": "2",
        "TLS__CACERTFILE": f"{files}/ca_certificate.pem",
        "TLS__CERTFILE": f"{files}/server_certificate.pem",
        "TLS__CERT_LOGIN_FROM": "common_name",
        "TLS__KEYFILE": f"{files}/server_key.pem",
        "TLS__VERIFY": "verify_peer",
    }


class Scenarios:
    def __init__(self, node: Node, files: str, tls_port: int) -> None:
        self._node, self._files, self._tls_port = node, files, tls_port
        self._plain = {"bootstrap.servers": node.kafka, "broker.address.family": "v4"}

    def _outcome(self, name: str, settings: Settings) -> set[str | None]:
        return codes(produce(name, [{"value": b"v"}], self._plain | settings))

    def _peer(self, user: str = "guest") -> Peer:
        peer = Peer(self._node.kafka)
        checks.equal(peer.log_in(user), 0, "the error of the login")
        return peer

    def _await_connection(self, column: str, value: str) -> None:
        def is_listed() -> bool:
            time.sleep(0.2)
            return value in self._node.ctl("list_connections", column)

        checks.until(is_listed, f"a connection has the {column} {value}", PATIENCE_SECONDS)

    def _has_alarm(self) -> bool:
        try:
            self._node.ctl("check_local_alarms")
        except subprocess.CalledProcessError:
            return True
        return False

    def client_without_sasl_needs_an_anonymous_user(self) -> None:
        with Peer(self._node.kafka) as peer:
            peer.send(MetadataRequest(topics=None), 12)
            checks.equal(peer.receive_bytes(), None, "the answer")

    def tls_has_passwords_and_certificates(self) -> None:
        tls = {
            "bootstrap.servers": f"localhost:{self._tls_port}",
            "ssl.ca.location": f"{self._files}/ca_certificate.pem",
        }
        checks.equal(self._outcome("tls", tls | login("guest") | {"security.protocol": "SASL_SSL"}), {None}, "errors")
        tls["ssl.certificate.location"] = f"{self._files}/client_certificate.pem"
        tls["ssl.key.location"] = f"{self._files}/client_key.pem"
        checks.equal(self._outcome("tls", tls | {"security.protocol": "SSL"}), {None}, "errors with a certificate")

    def scram_logs_in_to_the_named_virtual_host(self) -> None:
        self._node.ctl("add_vhost", "other")
        self._node.ctl("add_user", "a:b", "secret")
        self._node.ctl("set_permissions", "-p", "other", "a:b", ".*", ".*", ".*")
        for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"):
            checks.equal(self._outcome("elsewhere", login("other:a:b", "secret", mechanism)), {None}, "errors")
            error = first_error(self._plain | login("other:a:b", "wrong", mechanism))
            checks.equal(error.name(), "_AUTHENTICATION", f"the error of a wrong password by {mechanism}")
        # Its librdkafka repeats the client's nonce.
        settings = login("other:a:b", "secret", "SCRAM-SHA-256").items()
        run("kcat", "-L", "-m", str(PATIENCE_SECONDS), "-b", self._node.kafka, *(f"-X{k}={v}" for k, v in settings))
        checks.true("elsewhere-1" in self._node.ctl("list_queues", "-p", "other", "name"), "the topic is there")

    def token_gives_its_scopes(self) -> None:
        expiry = int(time.time()) + 3_600
        signed = tokens.signed(self._files, sub="app", exp=expiry, scope="posthouse.write:other/elsewhere")
        forged = f"{signed.rpartition('.')[0]}.{'A' * 86}"

        def bearing(text: str) -> Settings:
            token = (text, expiry, "app", {"vhost": "other"})
            return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "oauth_cb": lambda _: token}

        checks.equal(self._outcome("elsewhere", bearing(signed)), {None}, "errors")
        checks.equal(
            self._outcome("beyond", bearing(signed)), {"TOPIC_AUTHORIZATION_FAILED"}, "errors beyond its scope"
        )
        checks.equal(
            first_error(self._plain | bearing(forged)).name(), "_AUTHENTICATION", "the error of a bad token"
        )

    def web_service_decides_and_the_audit_log_has_it(self) -> None:
        denied = topic("denied", uri=self._node.uri)
        with self._peer("asked") as peer:
            checks.equal(peer.metadata("allowed").topics[0].error_code, UNKNOWN_TOPIC, "the error before its creation")
            response = peer.metadata("allowed", may_create=True)
            checks.equal(
                (len(response.topics[0].partitions), response.brokers[0].host), (2, ADVERTISED), "the metadata"
            )
            checks.equal(peer.produce("allowed", batch([b"v"])).error_code, 0, "the error of Produce")
            checks.equal(values_of(peer.fetch("allowed", 0)), [b"v"], "the records")
            refused = [peer.produce(denied, batch([b"v"])).error_code, peer.fetch(denied, 0).error_code]
            checks.equal(refused, [NOT_AUTHORIZED] * 2, "the errors of another topic")

        def audited() -> set[tuple[str, ...]]:
            lines = [line for path in pathlib.Path(self._files, "audit").glob("*.jsonl") for line in path.open()]
            records = [json.loads(line) for line in lines if line.endswith("\n")]
            own = [it for it in records if (it.get("interface"), it.get("user")) == ("kafka", "asked")]
            return {(it["action"], it.get("object", ""), it["outcome"]) for it in own}

        expected = {
            ("create_topic", "allowed", "succeeded"),
            ("publish", denied, "denied"),
            ("consume", f"{denied}-0", "denied"),
        }
        checks.until(lambda: audited() >= expected, f"the audit log has {expected}", PATIENCE_SECONDS)

    def schema_refuses_the_whole_batch(self) -> None:
        name, schema = topic("validated", uri=self._node.uri), pathlib.Path(self._files, "schema.json")
        schema.write_text('{"type": "number"}')
        self._node.ctl("set_schema", "number", "--type", "json", str(schema))
        self._node.ctl("set_validation", "numbers", "--exchange", name, "--schema", "number")
        with self._peer() as peer:
            response = peer.produce(name, batch([b"1", b'"two"']))
            checks.equal(
                (response.error_code, "numbers" in response.error_message), (INVALID_RECORD, True), "the error"
            )
            checks.equal(peer.produce(name, batch([b"1"])).base_offset, 0, "the offset of a valid batch")

    def metrics_count_each_record_once(self) -> None:
        def counts() -> list[int]:
            headers = {"Authorization": self._node.api.login}
            request = urllib.request.Request(f"http://{self._node.flags['--http']}/metrics", headers=headers)
            with urllib.request.urlopen(request) as answer:
                lines = [line for line in answer.read().decode().splitlines() if 'protocol="kafka"' in line]
            names = [f"rabbitmq_global_messages_{kind}_total{{" for kind in ("received", "confirmed", "delivered")]
            return [sum(int(line.split()[-1]) for line in lines if line.startswith(name)) for name in names]

        name, before = topic("counted", uri=self._node.uri), counts()
        with self._peer() as peer:
            peer.produce(name, batch([b"v"] * 5))
            peer.fetch(name, 2)
        expected = [before[0] + 5, before[1] + 5, before[2] + 3]
        checks.until(lambda: counts() == expected, f"the counts go from {before} to {expected}", PATIENCE_SECONDS)

    def alarm_and_quota_hold_a_producer_back(self) -> None:
        name = topic("held", uri=self._node.uri)
        with self._peer() as producer, self._peer() as consumer:
            self._node.ctl("set_disk_free_limit", "1000000GB")
            checks.until(self._has_alarm, "the alarm is on", PATIENCE_SECONDS)
            number = producer.send(production(name, batch([b"v"])), 9)
            self._await_connection("state", "blocked")
            checks.equal(values_of(consumer.fetch(name, 0)), [], "the records during the alarm")
            self._node.ctl("set_disk_free_limit", "1MB")
            producer.receive(ProduceResponse, 9, number)
            self._node.ctl("set_user_limits", "guest", '{"max-publish-messages-per-second": 1}')
            producer.produce(name, batch([b"v"] * 1_000))
            self._await_connection("state", "throttled")


def main() -> None:
    backend = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Backend)
    threading.Thread(target=backend.serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory() as directory:
        files, [tls_port] = f"{directory}/files", brokers.free_ports(1)
        settings = prepare(files, f"http://127.0.0.1:{backend.server_port}")
        os.environ |= {f"POSTHOUSE__{name}": value for name, value in settings.items()}
        with started(1, {"--kafkas": f"127.0.0.1:{tls_port}"}) as [node]:
            scenarios = Scenarios(node, files, tls_port)
            checks.run(*(getattr(scenarios, name) for name in vars(Scenarios) if not name.startswith("_")))


main()
