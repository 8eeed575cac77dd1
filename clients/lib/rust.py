"""Building clients written in Rust, and the tests that they were published with.

Cargo knows by itself whether there is anything to do.
"""

import json
import os
import subprocess
import tomllib

from install import CLIENTS, ROOT, command

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "clients"
# Without debug information they are built in two thirds of the time.
CARGO = ["cargo", "--config=profile.dev.debug=0"]
# Client programs, each a cargo package of its own in the directory of its name. They are examples, because
# `cargo install --git` searches the whole repository, and refuses to choose among several binaries.
PROGRAMS = {name: TARGET / f"debug/examples/{name}-client" for name in ("lapin", "rumqttc")}
# Packages that are published with tests, and the packages here that are locked to them.
LOCKED_BY = {"lapin": "lapin", "rabbitmqadmin": "http-client", "rabbitmq_http_client": "http-client"}
# The test programs that talk to the broker under test; in lapin's others the broker is a thread of the test.
TESTS = {
    "lapin": (
        "ack_after_close",
        "channel_closed_by_broker",
        "conn_wrong_vhost",
        "connection",
        "connection_tasks",
        "publisher_confirms",
        "recovery_qos",
        "runtime_isolation",
        "tokio",
    ),
    "rabbitmqadmin": ("integration",),
    "rabbitmq_http_client": ("published",),
}


def build(program):
    """Builds one of PROGRAMS."""
    manifest = CLIENTS / program / "Cargo.toml"
    command([*CARGO, "build", "--quiet", "--locked", "--examples", "--manifest-path", manifest, "--target-dir", TARGET])


def manifest(package):
    """The manifest of a published package, in the version that a package here is locked to."""
    locked_by = CLIENTS / LOCKED_BY[package] / "Cargo.toml"
    metadata = command(["cargo", "metadata", "--quiet", "--locked", "--format-version=1", "--manifest-path", locked_by])
    return next(found["manifest_path"] for found in json.loads(metadata)["packages"] if found["name"] == package)


def build_published_program(package):
    """Builds the program of a published package, without its tests."""
    options = ["--quiet", "--locked", "--no-default-features", "--target-dir", TARGET]
    command([*CARGO, "build", *options, "--manifest-path", manifest(package)])


def published_tests(package):
    """The command that runs the tests of a published package, without those that need not pass."""
    if package == "rabbitmq_http_client":
        # Its tests are compiled in a package here, because its own need OpenSSL.
        tested, features = CLIENTS / "http-client/Cargo.toml", []
    else:
        tested = manifest(package)
        # Without TLS where there is a choice.
        features = ["--no-default-features", *(["--features=default-runtime"] if package == "lapin" else [])]
    run = [*CARGO, "test", "--quiet", "--locked", "--no-fail-fast", "--manifest-path", tested, "--target-dir", TARGET]
    return [*run, *features, *(f"--test={test}" for test in TESTS[package])]


def skips(package):
    """Arguments behind `--` for those tests."""
    deselected = tomllib.loads((CLIENTS / "published/deselected.toml").read_text())["not-ours"]
    return [f"--skip={entry['test']}" for entry in deselected if entry["package"] == package]


def build_published_tests(package):
    """Builds them, so that their run's time is their own."""
    if package == "rabbitmq_http_client":
        sources = CLIENTS / "http-client/published"
        sources.unlink(missing_ok=True)
        sources.symlink_to(f"{manifest(package).removesuffix('Cargo.toml')}tests/integration")
    command([*published_tests(package), "--no-run"])


def quick_environment(posthouse, directory):
    """The environment in which clients of the HTTP API start quickly. Makes a certificate in the directory.

    Each client reads all certificates that it trusts, and makes a backtrace of an error.
    """
    subprocess.run([posthouse, "ctl", "make_certificates", directory], check=True, stdout=subprocess.DEVNULL)
    certificates = {"SSL_CERT_FILE": f"{directory}/ca_certificate.pem", "SSL_CERT_DIR": f"{directory}/none"}
    return {**os.environ, **certificates, "RUST_BACKTRACE": "0"}
