"""Unpacks the archives of earlier releases."""

import tarfile
from pathlib import Path


def unpack(archive: tarfile.TarFile, folder: Path) -> None:
    """Python 3.12 warns without a filter, and Debian's 3.11.2 has none."""
    archive.extraction_filter = getattr(tarfile, "data_filter", None)
    archive.extractall(folder)
