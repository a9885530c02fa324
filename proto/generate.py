"""Generate crdtsync/transport/pb from the .proto files, or check that it is up to date.

    python proto/generate.py            write crdtsync/transport/pb
    python proto/generate.py --check    exit 1 if the committed files differ from the generated ones

The generator needs an older protobuf than crdtsync does, so it runs in its own virtual environment. That is .proto-venv
in the repository root, which is created on first use.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

# The first release with a wheel for Python 3.14.  Its code needs protobuf 6.31.1 to 7.x, as pyproject.toml says.
GENERATOR = "grpcio-tools==1.75.1"
ROOT = Path(__file__).resolve().parent.parent
PROTO = ROOT / "proto"
PACKAGE = Path("crdtsync/transport/pb")
ENVIRONMENT = ROOT / ".proto-venv"
INIT = '"""Protobuf code generated from proto/ by proto/generate.py: never edited by hand."""\n'


def generator_python() -> Path:
    """Return the generator's interpreter. Recreate its environment if that is missing or has another version."""
    python = ENVIRONMENT / "bin" / "python"
    stamp = ENVIRONMENT / "generator.txt"
    if not (python.exists() and stamp.exists() and stamp.read_text() == GENERATOR):
        venv.create(ENVIRONMENT, clear=True)
        pip = [sys.executable, "-m", "pip", "--python", str(python), "--disable-pip-version-check"]
        options = ["--quiet", "--no-compile", "--no-deps", "--only-binary=:all:"]  # its C++ takes very long to compile
        subprocess.run([*pip, "install", *options, GENERATOR], check=True)
        stamp.write_text(GENERATOR)
    return python


def generate(target: Path) -> dict[str, str]:
    """Run protoc with output to `target`. Return {path relative to crdtsync/transport/pb: text}."""
    sources = [f"{PACKAGE}/{path.name}" for path in sorted(PROTO.glob("*.proto"))]
    # Mapping the sources into the package makes protoc generate correct absolute imports.
    mapping = f"-I{PACKAGE}={PROTO}"
    outputs = [f"--python_out={target}", f"--pyi_out={target}"]
    subprocess.run([generator_python(), "-m", "grpc_tools.protoc", mapping, *outputs, *sources], check=True)
    texts = {path.name: path.read_text() for path in sorted((target / PACKAGE).iterdir()) if path.is_file()}
    return {"__init__.py": INIT, **texts}


def stale(texts: dict[str, str]) -> list[str]:
    """Return the names of committed files that are missing, obsolete or different from `texts`."""
    committed = {path.name: path.read_text() for path in (ROOT / PACKAGE).glob("*.py*") if path.is_file()}
    return sorted(name for name in texts.keys() | committed.keys() if texts.get(name) != committed.get(name))


def write(texts: dict[str, str], names: list[str]) -> None:
    """Update or delete the committed files in `names` to match `texts`."""
    for name in names:
        path = ROOT / PACKAGE / name
        if name in texts:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(texts[name])
        else:
            path.unlink()


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--check", action="store_true", help="compare only; exit 1 on a difference")
    check = parser.parse_args().check
    with tempfile.TemporaryDirectory() as directory:
        texts = generate(Path(directory))
    names = stale(texts)
    if not check:
        write(texts, names)
    print(f"{PACKAGE}: {', '.join(names) + (' differ' if check else ' written') if names else 'up to date'}")
    return 1 if check and names else 0


if __name__ == "__main__":
    sys.exit(main())
