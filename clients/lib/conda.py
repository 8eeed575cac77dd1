"""Installs the programs that Debian lacks from conda-forge, into Cargo's target directory."""

import os
import pathlib
import shutil

import install

TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", install.ROOT / "target")).resolve()
HELM_DIRECTORY = TARGET / "kubernetes-helm/bin"


def seaweedfs() -> str:
    """Returns the path of the S3 server of the tests."""
    return _installed("SeaweedFS", "weed", "seaweedfs", "4.18")


def helm() -> str:
    """Returns the path of Helm."""
    return _installed("Helm", "helm", "kubernetes-helm", "4.2")


def _installed(title: str, program: str, package: str, version: str) -> str:
    prefix = TARGET / package
    if found := shutil.which(prefix / "bin" / program) or shutil.which(program):
        return str(found)
    if not shutil.which("micromamba"):
        raise install.Missing(f"{title}: put its program {program}, or micromamba, on the PATH")
    wanted = f"{package}={version}"
    install.command(["micromamba", "create", "--yes", "--prefix", prefix, "--channel", "conda-forge", wanted])
    return str(prefix / "bin" / program)
