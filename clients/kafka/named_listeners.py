"""Listeners with their own advertised addresses and logins, and the registry's own port, on a cluster.

kafka/named_listeners.py     with posthouse's binary in POSTHOUSE
"""

import contextlib
import http.client
import json
import os
import pathlib
import ssl
import subprocess
import tempfile

import balanced
import brokers
import checks
from by_hand import Peer
from kafka.protocol.metadata import ApiVersionsRequest, ApiVersionsResponse, MetadataRequest
from kafka.protocol.sasl import SaslAuthenticateRequest, SaslHandshakeRequest, SaslHandshakeResponse
from kafka_nodes import Node
from topics import PATIENCE_SECONDS, codes, first_error, login, produce

HOME = tempfile.TemporaryDirectory()
FILES = f"{HOME.name}/tls"
FREE = brokers.free_ports(27)
INSIDE, SECURE, CERTIFIED, ELSEWHERE, REGISTRY, LINKS = ([FREE.pop() for _ in range(3)] for _ in range(6))
NODES: list[Node] = []
TLS = {"security.protocol": "SSL", "ssl.ca.location": f"{FILES}/ca_certificate.pem", "broker.address.family": "v4"}


def settings(at: int) -> str:
    return f"""
        amqp.handshake_timeout = "4s"
        [kafka]
        named_listeners = [
            "inside 127.0.0.1:{INSIDE[at]} advertise=node-{at}.example:29092 login=password",
            "certified 127.0.0.1:{CERTIFIED[at]} tls login=certificate",
            "elsewhere 127.0.0.2:{ELSEWHERE[at]} tls",
        ]
        tls_listeners = "127.0.0.1:{SECURE[at]}"
        registry_listeners = "127.0.0.1:{REGISTRY[at]}"
        [tls]
        cacertfile = "{FILES}/ca_certificate.pem"
        certfile = "{FILES}/server_certificate.pem"
        keyfile = "{FILES}/server_key.pem"
        cert_login_from = "common_name"
        verify = "verify_peer"
    """


def connect(port: int) -> Peer:
    context = ssl.create_default_context(cafile=TLS["ssl.ca.location"])
    return Peer(f"127.0.0.1:{port}", None if port in INSIDE else context)


def is_told(peer: Peer, expected: set[str]) -> None:
    def told() -> set[str]:
        return {f"{node.host}:{node.port}" for node in peer.metadata("absent").brokers}

    with peer:
        checks.equal(peer.log_in("guest"), 0, "the error of the login")
        checks.until(lambda: len(told()) == len(NODES), "all nodes are listed", PATIENCE_SECONDS)
        checks.equal(told(), expected, "the addresses")


def each_listener_has_its_own_addresses() -> None:
    is_told(Peer(NODES[1].kafka), {node.kafka for node in NODES})
    is_told(connect(INSIDE[1]), {f"node-{at}.example:29092" for at in range(3)})


def client_with_tls_is_told_the_name_that_it_used() -> None:
    is_told(connect(SECURE[1]), {f"localhost:{port}" for port in SECURE})


def name_that_only_verifies_the_certificate_is_not_advertised() -> None:
    """The client asks for `localhost`, which does not lead to the address that it has connected to."""
    context = ssl.create_default_context(cafile=TLS["ssl.ca.location"])
    with Peer(f"127.0.0.2:{ELSEWHERE[0]}", context) as peer:
        checks.equal(peer.log_in("guest"), 0, "the error of the login")
        checks.equal({node.host for node in peer.metadata("absent").brokers}, {"127.0.0.2"}, "the hosts")


def each_listener_has_its_own_login() -> None:
    for port, is_served in ((SECURE[0], True), (INSIDE[0], False), (CERTIFIED[0], False)):
        with connect(port) as peer:
            peer.send(MetadataRequest(topics=None), 12)
            checks.equal(peer.receive_bytes() is not None, is_served, "whether an anonymous client is served")
    client = TLS | {"bootstrap.servers": f"localhost:{CERTIFIED[0]}"}
    error = first_error(client | login("guest") | {"security.protocol": "SASL_SSL"})
    checks.equal(error.name(), "_AUTHENTICATION", "the error of a password in place of a certificate")
    client["ssl.certificate.location"] = f"{FILES}/client_certificate.pem"
    client["ssl.key.location"] = f"{FILES}/client_key.pem"
    checks.equal(codes(produce("certified", [{"value": b"v"}], client)), {None}, "errors with a certificate")


def client_may_pause_after_the_versions() -> None:
    with Peer(NODES[0].kafka) as slow, Peer(NODES[0].kafka) as anonymous, Peer(NODES[0].kafka) as parked:
        for peer in (slow, anonymous, parked):
            peer.call(ApiVersionsRequest(), ApiVersionsResponse, 0)
        parked.call(SaslHandshakeRequest(mechanism="PLAIN"), SaslHandshakeResponse, 1)
        with Peer(NODES[0].kafka) as mute:
            checks.equal(mute.receive_bytes(), None, "the end of a later connection that has sent nothing")
        checks.equal(slow.log_in("guest"), 0, "the error of a late login")
        checks.true(bool(anonymous.metadata("absent").brokers), "a late request without a login is answered")
        parked.send(SaslAuthenticateRequest(auth_bytes=b"\0guest\0guest"), 2)
        checks.equal(parked.receive_bytes(), None, "the end of a connection that has paused within SASL")


def metadata_version_is_reported() -> None:
    with Peer(NODES[0].kafka) as peer:
        request = ApiVersionsRequest(client_software_name="by-hand", client_software_version="1")
        listed = peer.call(request, ApiVersionsResponse, 3)
    checks.equal([it.name for it in listed.supported_features], ["metadata.version"], "the features of version 3")
    checks.equal({it.name: it.max_version_level for it in listed.finalized_features}["metadata.version"], 25, "level")


def registry_has_a_port_of_its_own() -> None:
    def call(port: int, path: str, body: str | None = None, has_login: bool = True) -> object:
        headers = {"Content-Type": "application/json"} | ({"Authorization": NODES[0].api.login} if has_login else {})
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, PATIENCE_SECONDS)) as connection:
            connection.request("POST" if body else "GET", path, body, headers)
            response = connection.getresponse()
            return json.load(response) if response.status == http.HTTPStatus.OK else response.status

    for at, port in enumerate(REGISTRY):
        call(port, f"/subjects/{at}%2Fa/versions", json.dumps({"schema": '"int"'}))
        checks.equal(call(port, f"/subjects?subjectPrefix={at}"), [f"{at}/a"], "the subjects")
    checks.equal(call(REGISTRY[0], "/"), {}, "the root")
    checks.equal(call(REGISTRY[0], "/subjects", has_login=False), 401, "the status without a login")
    for path in ("/api/overview", "/metrics", "/../../overview"):
        checks.equal(call(REGISTRY[0], path), 404, f"the status of {path}")


def main() -> None:
    with HOME, contextlib.ExitStack() as stack:
        subprocess.run([os.environ["POSTHOUSE"], "ctl", "make_certificates", FILES], check=True, capture_output=True)
        for at, flags in enumerate(balanced.memberships(f"{HOME.name}/data", LINKS)):
            file = pathlib.Path(HOME.name, f"{at}.toml")
            file.write_text(settings(at))
            NODES.append(Node(flags | {"--config": str(file)}, FREE[3 * at : 3 * at + 3]))
            stack.callback(NODES[-1].kill)
        for node in NODES:
            node.await_members(len(NODES))
        checks.run(
            each_listener_has_its_own_addresses,
            client_with_tls_is_told_the_name_that_it_used,
            name_that_only_verifies_the_certificate_is_not_advertised,
            each_listener_has_its_own_login,
            client_may_pause_after_the_versions,
            metadata_version_is_reported,
            registry_has_a_port_of_its_own,
        )


main()
