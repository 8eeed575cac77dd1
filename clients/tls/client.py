"""pika over TLS, with passwords and with certificates, and the HTTP API over TLS; then a broker with TLS alone.

    tls/client.py            with posthouse's binary in POSTHOUSE

Makes certificates, and starts the brokers itself.
"""

import json
import os
import shutil
import ssl
import subprocess
import tempfile
import time
import urllib.error
import urllib.request

import brokers
import checks
import pika

SETTINGS = {
    "POSTHOUSE__TLS__VERIFY": "verify_peer",
    "POSTHOUSE__TLS__CERT_LOGIN_FROM": "common_name",
}

# Subjects of clients' certificates, and their users: as RabbitMQ spells them, and with the number of UID.
SUBJECTS = {
    "/O=Acme/UID=u7/CN=app": "CN=app,UID=u7,O=Acme",
    "/UID=u8/CN=app": "CN=app,0.9.2342.19200300.100.1.1=u8",
}
# How long these certificates are valid. They sign themselves, so they are authorities, too.
DAYS = 5


def main():
    binary, ports = os.environ["POSTHOUSE"], brokers.free_ports(2)
    with tempfile.TemporaryDirectory() as directory, open(f"{directory}/log", "w+") as log:
        files = f"{directory}/tls"
        subprocess.run([binary, "ctl", "make_certificates", files], check=True, stdout=subprocess.DEVNULL)
        os.environ |= SETTINGS | {
            "POSTHOUSE__TLS__CERTFILE": f"{files}/server_certificate.pem",
            "POSTHOUSE__TLS__KEYFILE": f"{files}/server_key.pem",
            "POSTHOUSE__TLS__CACERTFILE": f"{files}/ca_certificate.pem",
        }
        amqps, https = (f"127.0.0.1:{port}" for port in ports)
        options = ["--amqps", amqps, "--https", https, "--http", "off", "--metrics", "off"]
        process, _ = brokers.start_posthouse(binary, f"{directory}/data", "127.0.0.1:0", log, *options)
        try:
            checks.run(*scenarios(binary, files, *ports))
        finally:
            brokers.stop_posthouse(process)
        with_tls_alone(binary, directory, files, log)


def with_tls_alone(binary, directory, files, log):
    """Runs a broker without a plain listener, which requires TLS 1.3 and a certificate of every client."""
    clients = [f"{directory}/client{number}" for number in range(len(SUBJECTS))]
    with open(f"{directory}/clients.pem", "w") as authorities:
        for client, subject in zip(clients, SUBJECTS):
            request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
            request += ["-subj", subject, "-days", str(DAYS), "-addext", "basicConstraints=critical,CA:FALSE"]
            subprocess.run([*request, "-keyout", f"{client}.key", "-out", client], check=True, capture_output=True)
            with open(client) as certificate:
                authorities.write(certificate.read())
    settings = os.environ | {
        "POSTHOUSE__TLS__CACERTFILE": authorities.name,
        "POSTHOUSE__TLS__CERT_LOGIN_FROM": "distinguished_name",
        "POSTHOUSE__TLS__FAIL_IF_NO_PEER_CERT": "true",
        "POSTHOUSE__TLS__VERSIONS": "tlsv1.3",
    }
    options = [word for flag in ("amqp", "mqtt", "web-mqtt", "http", "metrics") for word in (f"--{flag}", "off")]
    options += [word for flag in ("amqps", "https", "metrics-tls") for word in (f"--{flag}", "127.0.0.1:0")]
    arguments = [binary, "serve", "--storage", "memory", *options]
    process = subprocess.Popen(arguments, env=settings, stdout=subprocess.PIPE, stderr=log, text=True)
    try:
        listening = [process.stdout.readline().strip().rpartition(" on 127.0.0.1:") for _ in range(3)]
        expected = [f"listening for {name}" for name in ("AMQP 0-9-1 with TLS", "HTTPS", "metrics with TLS")]
        checks.equal([line[0] for line in listening], expected, "listeners")
        checks.run(*strict_scenarios(files, clients, *(int(line[2]) for line in listening)))
    finally:
        brokers.stop_posthouse(process)


def strict_scenarios(files, clients, amqps, https, metrics):
    def context(client=clients[0], version=ssl.TLSVersion.TLSv1_3):
        trusting = ssl.create_default_context(cafile=f"{files}/ca_certificate.pem")
        trusting.maximum_version = version
        if client:
            trusting.load_cert_chain(client, f"{client}.key")
        return trusting

    def api(method, path, body=None):
        headers = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q=", "Content-Type": "application/json"}
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(f"https://localhost:{https}/api/{path}", data, headers, method=method)
        try:
            with urllib.request.urlopen(request, context=context()) as answer:
                return answer.status
        except urllib.error.HTTPError as refusal:
            return refusal.code

    def scrape(trusting):
        with urllib.request.urlopen(f"https://localhost:{metrics}/metrics", context=trusting) as answer:
            return answer.read().decode()

    def subject_logs_in():
        for client, user in zip(clients, SUBJECTS.values()):
            checks.equal(api("PUT", f"users/{user}", {"password_hash": "", "tags": ""}), 201, user)
            api("PUT", f"permissions/%2F/{user}", {"configure": ".*", "write": ".*", "read": ".*"})
            how = {"ssl_options": pika.SSLOptions(context(client), "localhost")}
            how["credentials"] = pika.credentials.ExternalCredentials()
            pika.BlockingConnection(pika.ConnectionParameters("localhost", amqps, **how)).close()

    def metrics_have_the_first_expiry():
        name = "posthouse_certificate_expires_at_seconds "
        [line] = (line for line in scrape(context()).splitlines() if line.startswith(name))
        checks.equal(round((int(line.removeprefix(name)) - time.time()) / 86_400), DAYS, "days until expiry")

    def health_check_fails_before_expiry():
        statuses = [api("GET", f"health/checks/certificate-expiration/{days}/days") for days in (DAYS - 1, DAYS + 1)]
        checks.equal(statuses, [200, 503], "health checks")

    def old_version_and_missing_certificate_are_refused():
        for what, trusting in ("TLS 1.2", context(version=ssl.TLSVersion.TLSv1_2)), ("no certificate", context(None)):
            try:
                scrape(trusting)
            except OSError:
                continue
            raise checks.Failed(f"a client with {what} was served")

    return (
        subject_logs_in,
        metrics_have_the_first_expiry,
        health_check_fails_before_expiry,
        old_version_and_missing_certificate_are_refused,
    )


def scenarios(binary, files, amqps, https):
    def context(certificate=False):
        trusting = ssl.create_default_context(cafile=f"{files}/ca_certificate.pem")
        if certificate:
            trusting.load_cert_chain(f"{files}/client_certificate.pem", f"{files}/client_key.pem")
        return trusting

    def connect(trusting, **how):
        options = pika.SSLOptions(trusting, "localhost")
        return pika.BlockingConnection(pika.ConnectionParameters("localhost", amqps, ssl_options=options, **how))

    def messages_of_every_size():
        with connect(context()) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            queue = channel.queue_declare("", exclusive=True).method.queue
            sizes = (0, 1, 16_384, 300_000, 3_000_000)
            for size in sizes:
                channel.basic_publish("", queue, checks.body(size))
            for size in sizes:
                _, _, body = channel.basic_get(queue, auto_ack=True)
                checks.true(body == checks.body(size), f"a body of {size} bytes came back")

    def certificate_logs_in():
        how = {"credentials": pika.credentials.ExternalCredentials()}
        with connect(context(certificate=True), **how) as connection:
            connection.channel().queue_declare("", exclusive=True)

    def api_knows_the_connection():
        request = urllib.request.Request(f"https://localhost:{https}/api/connections")
        request.add_header("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q=")
        with connect(context(certificate=True)):
            with urllib.request.urlopen(request, context=context()) as answer:
                [row] = json.load(answer)
        checks.equal((row["ssl"], row["ssl_protocol"]), (True, "TLSv1.3"), "the connection's encryption")
        checks.equal(row["ssl_hash"] in ("sha256", "sha384"), True, "the hash of the cipher suite")
        checks.equal(row["peer_cert_subject"], "CN=guest", "the client's certificate")

    def changed_certificates_are_shown():
        with connect(context()) as before:
            fresh = f"{files}/fresh"
            subprocess.run([binary, "ctl", "make_certificates", fresh], check=True, stdout=subprocess.DEVNULL)
            for name in os.listdir(fresh):
                shutil.copy(f"{fresh}/{name}", f"{files}/{name}")

            def trusted():
                try:
                    connect(context()).close()
                    return True
                except Exception:  # pika wraps what the TLS library raises.
                    return False

            checks.until(trusted, "the new certificate", seconds=30)
            before.channel().queue_declare("", exclusive=True)

    return messages_of_every_size, certificate_logs_in, api_knows_the_connection, changed_certificates_are_shown


if __name__ == "__main__":
    main()
