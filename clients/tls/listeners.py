"""Every kind of listener on a Unix socket, behind a proxy that speaks version 2 of the PROXY protocol.

    tls/listeners.py         with posthouse's binary in POSTHOUSE

Makes certificates, and starts the broker itself.
"""

import os
import socket
import ssl
import struct
import subprocess
import tempfile
from collections.abc import Callable

import brokers
import checks

# TCP over IPv4, from 127.0.0.9:40000 to 192.0.2.1:443.
ADDRESSES = socket.inet_aton("127.0.0.9") + socket.inet_aton("192.0.2.1") + struct.pack(">HH", 40000, 443)
HEADER = b"\r\n\r\n\0\r\nQUIT\n\x21\x11" + struct.pack(">H", len(ADDRESSES)) + ADDRESSES

# A client's first bytes, and the beginning of the answer.
AMQP = b"AMQP\0\0\x09\x01", b"\x01\0\0"
MQTT = b"\x10\x1b\0\x04MQTT\x04\xc2\0\0\0\x01a\0\x05guest\0\x05guest", b"\x20\x02\0\0"
API = b"GET /api/whoami HTTP/1.1\r\nHost: x\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n\r\n", b"HTTP/1.1 200"
METRICS = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n", b"HTTP/1.1 200"
WEB_SOCKET = (
    b"GET /ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n",
    b"HTTP/1.1 101",
)
PLAIN = {"amqp": AMQP, "mqtt": MQTT, "web-mqtt": WEB_SOCKET, "http": API, "metrics": METRICS}
SECURE = {"amqps": AMQP, "mqtts": MQTT, "https": API, "metrics-tls": METRICS}


def scenario(directory: str, flag: str) -> Callable[[], None]:
    def answers() -> None:
        request, expected = (PLAIN | SECURE)[flag]
        checks.until(lambda: os.path.exists(f"{directory}/{flag}"), "the socket")
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(30)
        connection.connect(f"{directory}/{flag}")
        connection.sendall(HEADER)
        if flag in SECURE:
            context = ssl.create_default_context(cafile=f"{directory}/tls/ca_certificate.pem")
            connection = context.wrap_socket(connection, server_hostname="localhost")
        with connection, connection.makefile("rb") as answer:
            connection.sendall(request)
            checks.equal(answer.read(len(expected)), expected, "the answer")

    answers.__name__ = f"{flag}_answers"
    return answers


def main() -> None:
    binary = os.environ["POSTHOUSE"]
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w") as log:
        files = f"{directory}/tls"
        subprocess.run([binary, "ctl", "make_certificates", files], check=True, stdout=subprocess.DEVNULL)
        settings = {f"POSTHOUSE__{part}__PROXY_PROTOCOL": "true" for part in ("AMQP", "MQTT", "HTTP", "METRICS")}
        settings["POSTHOUSE__MQTT__WEB_PROXY_PROTOCOL"] = "true"
        settings["POSTHOUSE__TLS__CERTFILE"] = f"{files}/server_certificate.pem"
        settings["POSTHOUSE__TLS__KEYFILE"] = f"{files}/server_key.pem"
        options = [word for flag in PLAIN | SECURE for word in (f"--{flag}", f"unix:{directory}/{flag}")]
        arguments = [binary, "serve", "--storage", "memory", *options]
        process = subprocess.Popen(arguments, env=os.environ | settings, stdout=subprocess.PIPE, stderr=log, text=True)
        try:
            checks.starts_with(process.stdout.readline(), "listening for", "the first line")
            checks.run(*(scenario(directory, flag) for flag in PLAIN | SECURE))
        finally:
            brokers.stop_posthouse(process)


if __name__ == "__main__":
    main()
