"""Building the clients in Java and Go with Debian's libraries, so that a program's time is its own."""

import os
import pathlib
import shutil

from install import CLIENTS, ROOT, command, debian_packages

TARGET = ROOT / "target/clients"
JARS = [pathlib.Path("/usr/share/java", name) for name in ("amqp-client.jar", "slf4j-api.jar", "slf4j-nop.jar")]
GO_PATH = pathlib.Path("/usr/share/gocode")
GO_PROGRAM = TARGET / "go-client"
CLASS_PATH = ":".join(map(str, [TARGET / "java", *JARS]))


def java(main_class: str) -> list[str]:
    """The command that runs a class of `clients/java`."""
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", CLASS_PATH, main_class]


def install_java() -> None:
    packages = {"javac": "default-jdk-headless"}
    if not all(jar.exists() for jar in JARS):
        packages["RabbitMQ's library for Java"] = "librabbitmq-client-java"
    debian_packages(packages)


def build_java() -> None:
    install_java()
    sources = sorted((CLIENTS / "java").glob("*.java"))
    shutil.rmtree(TARGET / "java", ignore_errors=True)
    command(["javac", "-Xlint:all,-path", "-Werror", "-cp", CLASS_PATH, "-d", TARGET / "java", *sources])


def build_go() -> None:
    packages = {"go": "golang-go"}
    if not (GO_PATH / "src/github.com/rabbitmq/amqp091-go").exists():
        packages["RabbitMQ's library for Go"] = "golang-github-rabbitmq-amqp091-go-dev"
    debian_packages(packages)
    # Without modules, Go takes the library from Debian's directory and downloads nothing.
    settings = {"GO111MODULE": "off", "GOPATH": str(GO_PATH), "GOCACHE": str(TARGET / "go-cache"), "CGO_ENABLED": "0"}
    source = CLIENTS / "go/client.go"
    command(["go", "vet", source], env={**os.environ, **settings})
    command(["go", "build", "-o", GO_PROGRAM, source], env={**os.environ, **settings})
