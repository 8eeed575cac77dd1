"""Installs SeaweedFS, the S3 server of the tests, into Cargo's target directory."""

import os
import pathlib
import shutil
import sys

import install

VERSION = "4.18"


def main() -> None:
    prefix = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve() / "seaweedfs"
    if (prefix / "bin/weed").exists() or shutil.which("weed"):
        return
    if not shutil.which("micromamba"):
        sys.exit("the tests of backups need SeaweedFS: put its program weed, or micromamba, on the PATH")
    package = f"seaweedfs={VERSION}"
    install.command(["micromamba", "create", "--yes", "--prefix", prefix, "--channel", "conda-forge", package])


if __name__ == "__main__":
    main()
