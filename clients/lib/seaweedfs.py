"""Installs SeaweedFS, the S3 server of the tests, into Cargo's target directory."""

import os
import pathlib
import shutil

import install

VERSION = "4.18"


def installed() -> str:
    """Returns the path of its program."""
    prefix = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", install.CLIENTS.parent / "target")).resolve() / "seaweedfs"
    if found := shutil.which(prefix / "bin/weed") or shutil.which("weed"):
        return str(found)
    if not shutil.which("micromamba"):
        raise install.Missing("SeaweedFS: put its program weed, or micromamba, on the PATH")
    package = f"seaweedfs={VERSION}"
    install.command(["micromamba", "create", "--yes", "--prefix", prefix, "--channel", "conda-forge", package])
    return str(prefix / "bin/weed")
