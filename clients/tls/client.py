"""pika over TLS, with passwords and with a client's certificate, and the HTTP API over TLS.

    tls/client.py            with posthouse's binary in POSTHOUSE

Makes certificates, and starts the broker itself.
"""

import json
import os
import shutil
import ssl
import subprocess
import tempfile
import urllib.request

import brokers
import checks
import pika

SETTINGS = {
    "POSTHOUSE__TLS__VERIFY": "verify_peer",
    "POSTHOUSE__TLS__CERT_LOGIN_FROM": "common_name",
}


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
