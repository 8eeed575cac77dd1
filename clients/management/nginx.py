"""The HTTP API behind an nginx that has nothing but `proxy_pass`.

    management/nginx.py         with posthouse's binary in POSTHOUSE
"""

import base64
import http.client
import json
import os
import pathlib
import shutil
import socket
import subprocess
import tempfile

import brokers
import checks

CONFIGURATION = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://{api}; }} }}
}}
"""
[PORT] = brokers.free_ports(1)
# What the console sends from a page without TLS.
CONSOLE = {"Origin": f"http://front.example:{PORT}", "Host": f"front.example:{PORT}", "X-Console": "1"}
LOGIN = {"Authorization": "Basic " + base64.b64encode(b"guest:guest").decode()}


def call(method: str, path: str, headers: dict[str, str], body: str | None = None) -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection("127.0.0.1", PORT, timeout=10)
    connection.request(method, f"/api/{path}", body, headers)
    return connection.getresponse()


def console_imports_messages_and_its_tail_shows_them() -> None:
    cookie = call("POST", "session", CONSOLE | LOGIN).headers["set-cookie"].partition(";")[0]
    console = CONSOLE | {"Cookie": cookie}
    checks.equal(call("PUT", "queues/%2F/q", LOGIN, '{"durable": true}').status, 201, "the declaration")
    tail = call("GET", "queues/%2F/q/tail", console)
    imported = call("POST", "queues/%2F/q/messages/import", console, '{"payload": "hello"}\n')
    checks.equal((imported.status, json.load(imported)["published"]), (200, 1), "the import")
    event = next(line for line in tail if line.startswith(b"data: "))
    checks.equal(json.loads(event.removeprefix(b"data: "))["payload"], "hello", "the tail")


def listens() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", PORT)) == 0


def main() -> None:
    with brokers.posthouse_with_api(os.environ["POSTHOUSE"]) as (_, api), tempfile.TemporaryDirectory() as directory:
        pathlib.Path(directory, "nginx.conf").write_text(CONFIGURATION.format(port=PORT, api=api))
        program = shutil.which("nginx") or "/usr/sbin/nginx"
        nginx = subprocess.Popen([program, "-e", "stderr", "-p", directory, "-c", "nginx.conf"])
        try:
            checks.until(listens, "nginx")
            checks.run(console_imports_messages_and_its_tail_shows_them)
        finally:
            nginx.kill()
            nginx.wait()


if __name__ == "__main__":
    main()
