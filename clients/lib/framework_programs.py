"""The applications in `frameworks/`: what each needs, and how it is built and started."""

import contextlib
import dataclasses
import functools
import os
import pathlib
import shutil
from collections.abc import Callable, Mapping

import activemq
import apache_kafka
import compiled
import listening
from install import CLIENTS, ROOT, command, unless_stamped

SOURCES = CLIENTS / "frameworks"
TARGET = compiled.TARGET / "frameworks"
SHARED_JAVA = [CLIENTS / "java/Checks.java", SOURCES / "Flow.java"]
LOGGING = ROOT / "benches/programs/logback.xml"
PLACES = ("alone", "cluster", "original")

Broker = Callable[[], contextlib.AbstractContextManager[listening.Variables]]


@dataclasses.dataclass(frozen=True)
class Application:
    # That of its directory.
    name: str
    # None for a module in Go.
    main_class: str | None
    # The brokers that it is written for.
    originals: tuple[Broker, ...] = (listening.rabbitmq,)
    # Posthouse's settings, as variables.
    settings: Mapping[str, str] = dataclasses.field(default_factory=dict)
    # Whether the queues of its flow have replicas, so that they must also deliver while a node is down.
    is_replicated: bool = True
    # Whether it runs on one node without POSTHOUSE_LONG.
    is_in_ci: bool = False
    # Whether one node also listens at AMQPS_ADDRESS, and asks for the client's certificate in CERTIFICATES.
    has_tls: bool = False
    # Relative to its directory.
    maven_project: str | pathlib.Path = "pom.xml"

    def packages(self) -> dict[str, str]:
        return apache_kafka.packages() if self.main_class else compiled.go_packages()

    def build(self) -> None:
        directory, target = SOURCES / self.name, TARGET / self.name
        if not self.main_class:
            compiled.build_go_module(directory, target / "program")
            return
        project, classes = directory / self.maven_project, target / "classes"
        sources = [*SHARED_JAVA, *sorted(directory.glob("*.java"))]

        def compile_all() -> None:
            shutil.rmtree(classes, ignore_errors=True)
            options = ["-J-XX:TieredStopAtLevel=1", "-Xlint:all,-path,-classfile", "-Werror", "-proc:none"]
            command(["javac", *options, "-parameters", "-cp", self._class_path(), "-d", classes, *sources])

        compiled.fetch_libraries(project, target / "libraries")
        unless_stamped(classes / "stamp", [project, *sources], compile_all)

    def command(self, task: str) -> list[str]:
        """The task is `scenarios` or `flow`."""
        if not self.main_class:
            return [str(TARGET / self.name / "program"), task]
        java, *arguments = apache_kafka.java(self.main_class, self._class_path())
        return [java, f"-Dlogback.configurationFile={LOGGING}", *arguments, task]

    def _class_path(self) -> str:
        target = TARGET / self.name
        return os.pathsep.join(map(str, [target / "classes", SOURCES / self.name, target / "libraries/*"]))


ACTIVEMQS = tuple(functools.partial(activemq.broker, kind) for kind in activemq.MAIN_CLASSES)
AS_ACTIVEMQ = {"POSTHOUSE__SERVER__ACTIVEMQ_DEFAULTS": "true"}
APPLICATIONS: list[Application] = [
    Application("go-amqp", None, ACTIVEMQS, AS_ACTIVEMQ),
    Application("perf-test", "Loads", maven_project=ROOT / "benches/programs/perf-test.xml"),
    Application("qpid-jms", "QpidJms", ACTIVEMQS, AS_ACTIVEMQ, is_in_ci=True, has_tls=True),
    Application("rabbitmq-amqp10", "Depot"),
    Application("rabbitmq-jms", "Office", is_replicated=False),
    Application("spring-amqp", "Shop", is_in_ci=True),
    Application("spring-cloud-stream", "Pipeline", is_replicated=False),
    Application("spring-jms", "Warehouse", ACTIVEMQS, AS_ACTIVEMQ),
    Application("spring-stomp", "Chat"),
    Application("stream-client", "StreamClient"),
]
# By their names in clients/run.
RUNS = {f"frameworks/{it.name}/{place}": (it, place) for it in APPLICATIONS for place in PLACES}
ON_ACTIVEMQ = {name for name, (it, place) in RUNS.items() if place == "original" and it.originals == ACTIVEMQS}


def needed_by(selected: list[str]) -> list[Application]:
    return [it for it in APPLICATIONS if any(name.startswith(f"frameworks/{it.name}/") for name in selected)]
