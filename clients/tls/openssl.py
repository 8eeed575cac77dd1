"""Files that OpenSSL makes, its client, and the commands that the broker's errors name.

    tls/openssl.py         with posthouse's binary in POSTHOUSE
"""

import contextlib
import os
import pathlib
import re
import subprocess
import tempfile
from collections.abc import Iterator

import brokers
import checks

BINARY = os.path.abspath(os.environ["POSTHOUSE"])
FILES = r"""
openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=root -keyout CA.key -out CA.pem
for kind in rsa:2048 "ec -pkeyopt ec_paramgen_curve:P-256"; do
    name=${kind:0:2}
    openssl req -x509 -CA CA.pem -CAkey CA.key -newkey $kind -noenc -subj /CN=$name -keyout $name.key -out $name.pem \
        -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE
done
openssl req -new -key rs.key -subj /CN=localhost | openssl x509 -req -CA CA.pem -CAkey CA.key -out OLD.pem
openssl pkey -in rs.key -aes128 -passout pass:word -out encrypted.key
openssl pkey -in rs.key -traditional -aes128 -passout pass:word -out traditional.key
openssl pkcs8 -topk8 -in rs.key -passout pass:word -outform DER -out encrypted.der
openssl pkcs12 -export -in rs.pem -inkey rs.key -passout pass:word -out all.p12
openssl pkey -in ec.key -outform DER -out ec.der
printf '[ca]\ndefault_ca=c\n[c]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\ndefault_crl_days=9\n' > ca.cnf
touch index; echo 01 > number
openssl ca -config ca.cnf -cert CA.pem -keyfile CA.key -revoke ec.pem
openssl ca -config ca.cnf -cert CA.pem -keyfile CA.key -gencrl -out crl.pem
"""


def shell(command: str) -> str:
    done = subprocess.run(["bash", "-ec", command], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    checks.equal(done.returncode, 0, f"{command}: {done.stderr}")
    return done.stdout


def start(certificates: str, keys: str, **more: str) -> tuple[subprocess.Popen[str], list[int]]:
    ports = brokers.free_ports(2)
    settings = {"CERTFILE": certificates, "KEYFILE": keys} | more
    environment = os.environ | {f"POSTHOUSE__TLS__{name}": value for name, value in settings.items()}
    off = [word for flag in ("amqp", "mqtt", "web-mqtt", "http", "metrics") for word in (f"--{flag}", "off")]
    listeners = ["--amqps", f"127.0.0.1:{ports[0]}", "--https", f"127.0.0.1:{ports[1]}"]
    command = [BINARY, "serve", "--storage", "memory", *off, *listeners]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True), ports


def cure_in(complaint: str) -> str:
    if not (command := re.search("openssl .*", complaint)):
        raise checks.Failed(f"expected an openssl command, got: {complaint}")
    return command[0]


@contextlib.contextmanager
def broker(certificates: str, keys: str, **more: str) -> Iterator[list[int]]:
    process, ports = start(certificates, keys, **more)
    try:
        if not (process.stdout and process.stdout.readline()):
            raise checks.Failed(f"no start with {certificates} and {keys}: {process.communicate()[1]}")
        yield ports
    finally:
        brokers.stop_posthouse(process)


def connect(port: int, options: str) -> str:
    client = f"openssl s_client -connect 127.0.0.1:{port} -CAfile CA.pem -verify_return_error"
    return shell(f"{client} {options} 2>&1 || true")


def client_gets_the_certificate_that_it_can_verify() -> None:
    with broker("ec.pem,rs.pem", "ec.der,rs.key") as ports:
        for options, name in (
            ("", "ec"),
            ("-sigalgs rsa_pss_rsae_sha256 -servername localhost", "rs"),
            ("-tls1_2 -cipher ECDHE-RSA-AES128-GCM-SHA256 -noservername", "rs"),
        ):
            said = connect(ports[0], options)
            checks.true(re.search(f"^subject=CN ?= ?{name}$", said, re.M), f"{name} with {options}: {said}")


def records_are_small_for_a_client_that_asks() -> None:
    with broker("rs.pem", "rs.key") as ports:
        for port in ports:
            for options, is_small in (("", False), ("-maxfraglen 512", True), ("-maxfraglen 512 -tls1_2", True)):
                said = connect(port, f"-msg {options}")
                lengths = re.findall(r"<<< .* RecordHeader .*\n +1\w 03 0\w (\w\w) (\w\w)", said)
                longest = max(int(high + low, 16) for high, low in lengths)
                checks.equal((longest <= 512 + 24, "Verification: OK" in said), (is_small, True), options)


def revoked_certificate_is_refused() -> None:
    with broker("rs.pem", "rs.key", CACERTFILE="CA.pem", CRLFILE="crl.pem", VERIFY="verify_peer") as ports:
        for port in ports:
            for name, is_revoked in (("rs", False), ("ec", True)):
                said = connect(port, f"-tls1_2 -cert {name}.pem -key {name}.key")
                checks.equal("alert certificate revoked" in said, is_revoked, said)


def commands_in_errors_cure_them() -> None:
    for key in ("encrypted.key", "traditional.key", "encrypted.der", "all.p12"):
        complaint = start("rs.pem", key)[0].communicate()[1]
        shell(cure_in(complaint) + " -passin pass:word")
        with broker("rs.pem", "plain.pem"):
            pathlib.Path("plain.pem").unlink()
    # Later versions of OpenSSL make no certificate of version 1.
    if "Version: 1" in shell("openssl x509 -in OLD.pem -text"):
        complaint = start("OLD.pem", "rs.key")[0].communicate()[1]
        shell(cure_in(complaint).replace("HOST", "localhost").replace("OLD.key", "rs.key"))
        with broker("NEW.pem", "rs.key") as ports:
            checks.true("Verification: OK" in connect(ports[0], "-verify_hostname localhost"), "the new certificate")


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        shell(FILES)
        checks.run(
            client_gets_the_certificate_that_it_can_verify,
            records_are_small_for_a_client_that_asks,
            revoked_certificate_is_refused,
            commands_in_errors_cure_them,
        )


if __name__ == "__main__":
    main()
