"""Fetches the libraries of the programs in `kafka/programs`, and builds them."""

import apache_kafka
import compiled
from install import CLIENTS, command

SOURCES = CLIENTS / "kafka/programs"
TARGET = compiled.TARGET / "kafka-programs"
CLASS_PATH = f"{TARGET}/classes:{TARGET}/libraries/*"
GO_PROGRAM = TARGET / "go"


def java(main_class: str, *arguments: str) -> list[str]:
    return [*apache_kafka.java(main_class, CLASS_PATH), *arguments]


def build_java() -> None:
    compiled.fetch_libraries(SOURCES / "java/pom.xml", TARGET / "libraries")
    options = ["-Xlint:all,-path,-classfile", "-Werror", "-proc:none", "-cp", CLASS_PATH, "-d", TARGET / "classes"]
    command(["javac", *options, *sorted(SOURCES.glob("java/*.java"))])


def build_go() -> None:
    compiled.build_go_module(SOURCES / "go", GO_PROGRAM)
