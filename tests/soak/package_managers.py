"""uv, Go and cargo, with generated packages for a registry on loopback. packages.py runs them.

Every package has PARTS source files, half of them in a subdirectory. A run uses all of these files, and the tool must
read them from its cache: it starts without an installation or a build of its own. Go and cargo compile without
optimizing or linking, and check the sum of the files' constants while they compile.
"""
import gzip
import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

from programs import COMMAND_TIMEOUT_S

PARTS, PART_BYTES = 8, 30 << 10
PART_NAME = re.compile(r"(/inner)?/part\d+\.(py|go|rs)$")  # what precedes it is the package's directory
PACKAGE_NUMBER = re.compile(r"/(?:soak|org)(\d+)")  # in that directory's path
INNER_PARTS = range(PARTS // 2, PARTS)
BINARY, HTML = "application/octet-stream", "text/html"


class ToolError(Exception):
    """The tool has failed, or its result is wrong."""


def constant(package, part):
    return 1000 * package + part


def sum_of(packages):
    return sum(constant(package, part) for package in packages for part in range(PARTS))


def part_path(part, extension):
    return f"{'inner/' * (part in INNER_PARTS)}part{part}.{extension}"


def padded(code, comment_start):
    return f"{code}\n{comment_start} ".ljust(PART_BYTES - 1, "x") + "\n"


def zip_archive(files):
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as writer:
        for name, text in files.items():
            writer.writestr(zipfile.ZipInfo(name), text, zipfile.ZIP_DEFLATED)
    return archive.getvalue()


def tar_archive(files):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as writer:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            writer.addfile(member, io.BytesIO(text.encode()))
    return gzip.compress(archive.getvalue(), mtime=0)


class PackageManager:
    """One tool on one host."""

    PROGRAM, VERSION_ARGUMENT = "", "--version"
    POLICY = ()  # the options of `kv policy` that docs/operating/cache.md recommends for the tool's cache

    def __init__(self, home, cache, registry):
        self.home, self.cache, self.registry = Path(home), cache, registry
        self.project = self.home / "project"
        self.project.mkdir(parents=True)

    @staticmethod
    def publish(package):
        """Returns the registry's files for the package, as {path: (content type, body)}."""
        raise NotImplementedError

    def use(self, packages):
        """Installs or builds a project that depends on these packages. Raises ToolError."""
        raise NotImplementedError

    def run(self, *arguments, **variables):
        """Runs the tool without the user's configuration and proxies."""
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.home), "LC_ALL": "C", **variables}
        try:
            done = subprocess.run([self.PROGRAM, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True,
                                  cwd=self.project, env=environment, timeout=COMMAND_TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired as error:
            raise ToolError(str(error)) from error
        if done.returncode:
            raise ToolError(f"exit status {done.returncode}: {done.stderr}")


class Uv(PackageManager):
    """Unpacks a wheel into a temporary directory of its cache, and renames that."""

    PROGRAM = "uv"

    @staticmethod
    def modules(package):
        return {f"soak{package}/{part_path(part, 'py')}": padded(f"C = {constant(package, part)}", "#")
                for part in range(PARTS)}

    @staticmethod
    def publish(package):
        info, wheel = f"soak{package}-1.0.dist-info", f"soak{package}-1.0-py3-none-any.whl"
        metadata = f"Metadata-Version: 2.1\nName: soak{package}\nVersion: 1.0\n"
        files = {**Uv.modules(package), f"{info}/METADATA": metadata,
                 f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"}
        files[f"{info}/RECORD"] = "".join(f"{name},,\n" for name in [*files, f"{info}/RECORD"])
        return {f"/soak{package}/": (HTML, f'<a href="/{wheel}" data-core-metadata="true">{wheel}</a>'.encode()),
                f"/{wheel}.metadata": (BINARY, metadata.encode()), f"/{wheel}": (BINARY, zip_archive(files))}

    def use(self, packages):
        target = self.project / "site-packages"
        shutil.rmtree(target, ignore_errors=True)
        self.run("pip", "install", "--quiet", "--no-config", "--python", sys.executable, "--index-url", self.registry,
                 "--target", str(target), *(f"soak{package}" for package in packages),
                 UV_CACHE_DIR=self.cache, UV_LINK_MODE="copy")
        wrong = [name for package in packages for name, text in self.modules(package).items()
                 if not (target / name).exists() or (target / name).read_text() != text]
        if wrong:
            raise ToolError(f"exit status 0, but {len(wrong)} modules are missing or wrong, such as {wrong[0]}")


class Go(PackageManager):
    """Unpacks a module in place, and then removes its write permissions. The build cache is local."""

    PROGRAM, VERSION_ARGUMENT = "go", "version"
    FLAGS = "-mod=mod"

    @staticmethod
    def module(package):
        return f"soak.test/org{package}/lib"

    @staticmethod
    def publish(package):
        module = Go.module(package)
        terms = " + ".join(f"{'inner.' * (part in INNER_PARTS)}C{part}" for part in range(PARTS))
        files = {"go.mod": f"module {module}\n\ngo 1.19\n",
                 "lib.go": f'package lib\n\nimport "{module}/inner"\n\nconst Sum = {terms}\n'}
        for part in range(PARTS):
            files[part_path(part, "go")] = padded(
                f"package {'inner' if part in INNER_PARTS else 'lib'}\n\nconst C{part} = {constant(package, part)}", "//")
        archive = zip_archive({f"{module}@v1.0.0/{name}": text for name, text in files.items()})
        return {f"/{module}/@v/v1.0.0.{extension}": (BINARY, body) for extension, body in (
            ("info", b'{"Version":"v1.0.0"}'), ("mod", files["go.mod"].encode()), ("zip", archive))}

    def use(self, packages):
        (self.project / "go.mod").write_text("module project\n\ngo 1.19\n" + "".join(
            f"require {self.module(package)} v1.0.0\n" for package in packages))
        (self.project / "project.go").write_text(
            "package project\n" + "".join(f'import p{package} "{self.module(package)}"\n' for package in packages) +
            f"var _ [{sum_of(packages)}]bool = [{' + '.join(f'p{package}.Sum' for package in packages)}]bool{{}}\n")
        # Go hashes every source file to look it up in the build cache, so a hit there does not hide a missing file.
        self.run("build", GOMODCACHE=self.cache, GOPROXY=self.registry, GOFLAGS=self.FLAGS, GOSUMDB="off",
                 GOTOOLCHAIN="local", CGO_ENABLED="0")


class WritableGo(Go):
    """Leaves the modules writable, so that nothing shows when one is complete."""

    FLAGS = f"{Go.FLAGS} -modcacherw"
    POLICY = ("--evict", "entries")


class Cargo(PackageManager):
    """Unpacks a crate in place, and then adds the file .cargo-ok. Needs cargo 1.68 for the sparse registry."""

    PROGRAM = "cargo"
    POLICY = ("--evict", "entries")

    @staticmethod
    def manifest(name):
        return f'[package]\nname = "{name}"\nversion = "1.0.0"\nedition = "2021"\n'

    @staticmethod
    def publish(package):
        name = f"soak{package}"
        modules = "".join(f'#[path = "{part_path(part, "rs")}"] mod part{part};\n' for part in range(PARTS))
        terms = " + ".join(f"part{part}::C" for part in range(PARTS))
        files = {"Cargo.toml": Cargo.manifest(name), "src/lib.rs": f"#![no_std]\n{modules}pub const SUM: u32 = {terms};\n"}
        for part in range(PARTS):
            files[f"src/{part_path(part, 'rs')}"] = padded(f"pub const C: u32 = {constant(package, part)};", "//")
        archive = tar_archive({f"{name}-1.0.0/{path}": text for path, text in files.items()})
        release = {"name": name, "vers": "1.0.0", "deps": [], "features": {}, "cksum": hashlib.sha256(archive).hexdigest()}
        return {f"/so/ak/{name}": (BINARY, json.dumps(release).encode()), f"/{name}/1.0.0/download": (BINARY, archive)}

    def use(self, packages):
        shutil.rmtree(self.project / "target/debug", ignore_errors=True)
        (self.project / "Cargo.lock").unlink(missing_ok=True)
        (self.project / "Cargo.toml").write_text(self.manifest("project") + '[lib]\npath = "lib.rs"\n[dependencies]\n' + "".join(
            f'soak{package} = {{ version = "1", registry = "soak" }}\n' for package in packages))
        terms = " + ".join(f"soak{package}::SUM" for package in packages)
        (self.project / "lib.rs").write_text(f"#![no_std]\nconst _: () = assert!({terms} == {sum_of(packages)});\n")
        # If cargo is rustup's proxy, it needs the user's toolchains.
        self.run("check", "--quiet", CARGO_HOME=self.cache, CARGO_REGISTRIES_SOAK_INDEX=f"sparse+{self.registry}/",
                 CARGO_INCREMENTAL="0", RUSTUP_HOME=os.environ.get("RUSTUP_HOME", str(Path.home() / ".rustup")))


PACKAGE_MANAGERS = {"uv": Uv, "go": Go, "cargo": Cargo, "go-modcacherw": WritableGo}
