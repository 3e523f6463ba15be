"""The tools that packages.py runs, each with generated packages for a registry on loopback.

Every package has PARTS source files, half of them in a subdirectory. A run uses all of these files, and the tool must
read them from its cache: it starts without an installation or a build of its own. Go and cargo compile without
optimizing or linking, and check the sum of the files' constants while they compile.
"""
import base64
import bz2
import functools
import gzip
import hashlib
import io
import json
import os
import random
import re
import shutil
import subprocess
import sys
import tarfile
import venv
import zipfile
from pathlib import Path

from programs import COMMAND_TIMEOUT_S

PARTS, PART_BYTES = 8, 30 << 10
PART_NAME = re.compile(r"(/inner)?/part\d+\.(py|go|rs|js|txt)$")  # what precedes it is the package's directory
PACKAGE_NUMBER = re.compile(r"/(?:soak|org)(\d+)")  # in that directory's path
INNER_PARTS = range(PARTS // 2, PARTS)
BINARY, HTML = "application/octet-stream", "text/html"


class ToolError(Exception):
    """The tool has failed, or its result is wrong."""


class WrongResult(ToolError):
    """The tool has succeeded, but its result is wrong."""


def constant(package, part):
    return 1000 * package + part


def sum_of(packages):
    return sum(constant(package, part) for package in packages for part in range(PARTS))


def part_path(part, extension):
    return f"{'inner/' * (part in INNER_PARTS)}part{part}.{extension}"


def padded(code, comment_start):
    return f"{code}\n{comment_start} ".ljust(PART_BYTES - 1, "x") + "\n"


def sources(package, extension):
    """Returns {path: text} for a tool that only copies the files. Like real sources, they compress to about a quarter."""
    generator = random.Random(package)
    return {f"soak{package}/{part_path(part, extension)}": padded(f"// {generator.randbytes(PART_BYTES // 5).hex()}", "//")
            for part in range(PARTS)}


def check_files(directory, files):
    wrong = [name for name, text in files.items() if not (directory / name).exists() or (directory / name).read_text() != text]
    if wrong:
        raise WrongResult(f"exit status 0, but {len(wrong)} of {len(files)} files are missing or wrong, such as {wrong[0]}")


def integrity(archive):
    return "sha256-" + base64.b64encode(hashlib.sha256(archive).digest()).decode()


def zip_archive(files):
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as writer:
        for name, text in files.items():
            writer.writestr(zipfile.ZipInfo(name), text, zipfile.ZIP_DEFLATED)
    return archive.getvalue()


def tar_archive(files, compress=lambda data: gzip.compress(data, mtime=0)):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as writer:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            writer.addfile(member, io.BytesIO(text.encode()))
    return compress(archive.getvalue())


class PackageManager:
    """One tool on one host."""

    PROGRAM, VERSION_ARGUMENT = "", "--version"
    VERSION = ""  # how the first line of that output must start
    OTHER_PROGRAMS = ()

    def __init__(self, home, cache, registry):
        self.home, self.cache, self.registry = Path(home), cache, registry
        self.project = self.home / "project"
        self.project.mkdir(parents=True)

    @staticmethod
    def publish(package):
        """Returns the registry's files for the package, as {path: (content type, body)}."""
        raise NotImplementedError

    @staticmethod
    def find_other_file(registry, path):
        """Returns (content type, body) for a path that publish() has not returned, or None."""
        return None

    @staticmethod
    def can_run_in_parallel(packages, other_packages):
        """False if two such runs could damage a shared cache on a local disk too."""
        return True

    def close(self):
        """Stops the processes that the tool has left running."""

    def use(self, packages):
        """Installs or builds a project that depends on these packages. Raises ToolError or OSError."""
        raise NotImplementedError

    def run(self, *arguments, **variables):
        return self.run_command([self.PROGRAM, *arguments], **variables)

    def environ(self, **variables):
        """Omits the user's configuration and proxies."""
        inherited = {name: os.environ[name] for name in ("PATH", "JAVA_HOME") if name in os.environ}
        return {**inherited, "HOME": str(self.home), "LC_ALL": "C", **variables}

    def run_command(self, command, **variables):
        """Returns the command's standard error."""
        try:
            done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                                  cwd=self.project, env=self.environ(**variables), timeout=COMMAND_TIMEOUT_S, check=False)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise ToolError(str(error)) from error
        if done.returncode:
            raise ToolError(f"exit status {done.returncode}: {done.stderr}")
        return done.stderr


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
        """Returns uv's messages."""
        target = self.project / "site-packages"
        shutil.rmtree(target, ignore_errors=True)
        log = self.run("pip", "install", "--no-config", "--python", sys.executable, "--index-url", self.registry,
                       "--target", str(target), *(f"soak{package}" for package in packages),
                       UV_CACHE_DIR=self.cache, UV_LINK_MODE="copy")
        for package in packages:
            check_files(target, self.modules(package))
        return log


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


class Cargo(PackageManager):
    """Unpacks a crate in place, and then adds the file .cargo-ok. Needs cargo 1.68 for the sparse registry."""

    PROGRAM = "cargo"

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

    @staticmethod
    def find_other_file(registry, path):
        return (BINARY, json.dumps({"dl": registry}).encode()) if path == "/config.json" else None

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


class Yarn(PackageManager):
    """Yarn 1 unpacks a package in place, and then adds .yarn-metadata.json. It installs the files that it finds there."""

    PROGRAM, VERSION = "yarn", "1."

    @staticmethod
    def archive(package):
        files = {f"package/{name.partition('/')[2]}": text for name, text in sources(package, "js").items()}
        return tar_archive({"package/package.json": json.dumps({"name": f"soak{package}", "version": "1.0.0"}), **files})

    @staticmethod
    def archive_path(package):
        return f"/soak{package}/-/soak{package}-1.0.0.tgz"

    @staticmethod
    def publish(package):
        return {Yarn.archive_path(package): (BINARY, Yarn.archive(package))}

    @staticmethod
    def can_run_in_parallel(packages, other_packages):
        return set(packages).isdisjoint(other_packages)

    def lock_entry(self, package):
        archive = self.archive(package)
        url = f"{self.registry}{self.archive_path(package)}#{hashlib.sha1(archive).hexdigest()}"
        return f'soak{package}@1.0.0:\n  version "1.0.0"\n  resolved "{url}"\n  integrity {integrity(archive)}\n'

    def use(self, packages):
        target = self.project / "node_modules"
        shutil.rmtree(target, ignore_errors=True)
        dependencies = {f"soak{package}": "1.0.0" for package in packages}
        (self.project / "package.json").write_text(json.dumps({"private": True, "dependencies": dependencies}))
        (self.project / "yarn.lock").write_text("".join(map(self.lock_entry, packages)))
        self.run("install", "--frozen-lockfile", "--non-interactive", YARN_CACHE_FOLDER=self.cache, YARN_REGISTRY=self.registry,
                 YARN_DISABLE_SELF_UPDATE_CHECK="true", TMPDIR=str(self.home), NODE_OPTIONS="--jitless")  # starts faster
        for package in packages:
            check_files(target, sources(package, "js"))


class Venv(PackageManager):
    """Keeps Python environments in the cache. An import reads the .pyc files, and only calls stat on the sources.

    Each package has an environment, which a run creates if its directory is missing. uv installs the package, so the
    first import adds the .pyc files. Every run also uses the environment `application`, into which pip installs. That
    one is created only once, because a cache must keep what is in use.
    """

    PROGRAM, OTHER_PROGRAMS = "pip", ("uv",)
    APPLICATION_PACKAGE = 100
    publish = staticmethod(Uv.publish)
    can_run_in_parallel = staticmethod(Yarn.can_run_in_parallel)

    def __init__(self, home, cache, registry):
        super().__init__(home, cache, registry)
        self.application = Path(cache, "application")
        if not self.application.exists():
            self.create(self.application)
            self.run("--python", self.application, "install", "--index-url", registry, "--disable-pip-version-check",
                     f"soak{self.APPLICATION_PACKAGE}", PIP_CONFIG_FILE=os.devnull)

    @staticmethod
    def create(environment):
        venv.create(environment, symlinks=True)  # as `python -m venv --without-pip`; pip is larger than the cache

    def check_import(self, environment, package):
        modules = [name.removesuffix(".py").replace("/", ".") for name in Uv.modules(package)]
        terms = " + ".join(f"{module}.C" for module in modules)
        script = f"import {', '.join(modules)}; assert {terms} == {sum_of([package])}"
        self.run_command([environment / "bin/python", "-c", script])
        # An import does not need these files, so they stay only if the environment is kept whole.
        for pattern in ("bin/activate", f"lib/*/site-packages/soak{package}-1.0.dist-info/RECORD"):
            if not any(environment.glob(pattern)):
                raise ToolError(f"{environment} lacks {pattern}")

    def use(self, packages):
        for package in packages:
            environment = Path(self.cache, f"project{package}")
            if not environment.exists():
                self.create(environment)
                self.run_command(["uv", "pip", "install", "--quiet", "--no-config", "--python", environment,
                                  "--index-url", self.registry, f"soak{package}"], UV_LINK_MODE="copy")
            self.check_import(environment, package)
        try:
            self.check_import(self.application, self.APPLICATION_PACKAGE)
        except ToolError as error:
            raise ToolError(f"the environment that every run uses is broken: {error}") from error


class Conda(PackageManager):
    """Unpacks a package in place, beside its archive, and then adds info/repodata_record.json."""

    PROGRAM = "conda"
    # conda first reads from every package, so the store cannot tell which ones it needs. It stops with one of these
    # errors if its own downloads then evict such a package, or urls.txt. Without that file, a command that has nothing to
    # download fails every time, on a local disk too. The manual says to create the file and repeat the command.
    EVICTED_ERROR = re.compile(r"SpecNotFoundInPackageCache|in _make_single_record")

    def __init__(self, home, cache, registry):
        super().__init__(home, cache, registry)
        python = Path(shutil.which(self.PROGRAM)).resolve().parents[1] / "bin/python"  # conda is in bin or condabin
        environ = self.environ(CONDA_PKGS_DIRS=cache, CONDA_NO_PLUGINS="true", CONDA_SOLVER="classic",
                               CONDA_NUMBER_CHANNEL_NOTICES="0", CONDA_REPORT_ERRORS="false")
        self.server = subprocess.Popen([python, Path(__file__).with_name("conda_server.py"), str(COMMAND_TIMEOUT_S)],
                                       stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=self.project, env=environ)

    @staticmethod
    def files(package):
        return {f"share/{name}": text for name, text in sources(package, "txt").items()}

    @staticmethod
    @functools.cache
    def archive(package):
        files = Conda.files(package)
        index = {"name": f"soak{package}", "version": "1.0", "build": "0", "build_number": 0, "depends": [],
                 "subdir": "noarch", "noarch": "generic"}
        paths = [{"_path": name, "path_type": "hardlink", "size_in_bytes": len(text),
                  "sha256": hashlib.sha256(text.encode()).hexdigest()} for name, text in files.items()]
        return tar_archive({"info/index.json": json.dumps(index),
                            "info/paths.json": json.dumps({"paths_version": 1, "paths": paths}), **files}, bz2.compress)

    @staticmethod
    def archive_path(package):
        return f"/channel/noarch/soak{package}-1.0-0.tar.bz2"

    @staticmethod
    def publish(package):
        return {Conda.archive_path(package): (BINARY, Conda.archive(package))}

    @staticmethod
    def can_run_in_parallel(packages, other_packages):
        return False  # conda unpacks every archive in its cache that has no directory, without a lock

    def run(self, *arguments):
        print(json.dumps(arguments), file=self.server.stdin, flush=True)
        status, output = json.loads(self.server.stdout.readline())
        if status:
            raise ToolError(f"exit status {status}: {output}")

    def close(self):
        self.server.communicate()

    def use(self, packages):
        try:
            self.create_environment(packages)
        except ToolError as error:
            if not self.EVICTED_ERROR.search(str(error)):
                raise
            print("conda: a file that the command needs was evicted, so it runs once more", flush=True)
            Path(self.cache, "urls.txt").touch()
            self.create_environment(packages)

    def create_environment(self, packages):
        target = self.project / "environment"
        shutil.rmtree(target, ignore_errors=True)
        (self.project / "explicit.txt").write_text("@EXPLICIT\n" + "".join(
            f"{self.registry}{self.archive_path(package)}#{hashlib.md5(self.archive(package)).hexdigest()}\n"
            for package in packages))
        self.run("create", "--quiet", "--yes", "--prefix", str(target), "--file", "explicit.txt", "--override-channels",
                 "--channel", f"{self.registry}/channel")
        for package in packages:
            check_files(target, self.files(package))


class Bazel(PackageManager):
    """Shares its repository cache, which has archives and unpacked repositories, and its disk cache of build results.

    Bazel trusts an unpacked repository if the file NAME.recorded_inputs exists beside its directory. The build
    concatenates the start of each file that glob() finds, so a missing file gives a wrong result instead of an error.
    """

    PROGRAM, VERSION_ARGUMENT, VERSION = "bazel", "version", "Build label: 9."
    HEAD_BYTES = 4096
    RULES = f"""
def _concatenate(ctx):
    output = ctx.actions.declare_file(ctx.label.name + ".out")
    ctx.actions.run_shell(inputs = ctx.files.srcs, outputs = [output], arguments = [file.path for file in ctx.files.srcs],
                          command = 'head -q -c {HEAD_BYTES} "$@" > ' + output.path)
    return DefaultInfo(files = depset([output]))

concatenate = rule(_concatenate, attrs = dict(srcs = attr.label_list()))
"""

    def __init__(self, home, cache, registry):
        super().__init__(home, cache, registry)
        self.output_base = self.home / "output"
        (self.project / "rules.bzl").write_text(self.RULES)
        (self.project / "MODULE.bazel").touch()
        (self.project / ".bazelrc").write_text(f"""
startup --output_base={self.output_base} --max_idle_secs={COMMAND_TIMEOUT_S}
startup --host_jvm_args=-XX:TieredStopAtLevel=1
common --repository_cache={cache}/repository --disk_cache={cache}/disk
common --registry={registry} --lockfile_mode=off --incompatible_autoload_externally=
build --host_platform=//:host --spawn_strategy=local --nogenerate_json_trace_profile --noshow_progress
""")

    @staticmethod
    def archive(package):
        build = 'filegroup(name = "sources", srcs = glob(["**/*.txt"]), visibility = ["//visibility:public"])\n'
        return tar_archive({"BUILD": build, **sources(package, "txt")})

    @staticmethod
    def publish(package):
        return {f"/soak{package}.tar.gz": (BINARY, Bazel.archive(package))}

    @staticmethod
    def find_other_file(registry, path):
        """Bazel resolves the modules of its built-in rules, which the build does not use. They are empty here."""
        if match := re.fullmatch(r"/modules/(.+)/(.+)/MODULE.bazel", path):
            return BINARY, f'module(name = "{match[1]}", version = "{match[2]}")\n'.encode()
        if path.endswith("/source.json"):
            return BINARY, json.dumps({"url": f"{registry}/empty.tar.gz", "integrity": integrity(tar_archive({}))}).encode()
        return None

    def run(self, *arguments):
        # conda-forge's script passes --batch, which would start a JVM for each run.
        super().run("--nobatch", "--nosystem_rc", *arguments)

    def close(self):
        self.run("shutdown")

    def use(self, packages):
        # As `clean --expunge` would, but the server keeps running.
        self.run("clean")
        shutil.rmtree(self.output_base / "external", ignore_errors=True)
        (self.project / "MODULE.bazel").write_text(
            'http_archive = use_repo_rule("@bazel_tools//tools/build_defs/repo:http.bzl", "http_archive")\n' + "".join(
                f'http_archive(name = "soak{package}", url = "{self.registry}/soak{package}.tar.gz", '
                f'integrity = "{integrity(self.archive(package))}")\n' for package in packages))
        (self.project / "BUILD").write_text('load(":rules.bzl", "concatenate")\nplatform(name = "host")\n' + "".join(
            f'concatenate(name = "soak{package}", srcs = ["@soak{package}//:sources"])\n' for package in packages))
        self.run("build", *(f":soak{package}" for package in packages))
        for package in packages:
            output = "".join(text[:self.HEAD_BYTES] for _, text in sorted(sources(package, "txt").items()))
            check_files(self.project, {f"bazel-bin/soak{package}.out": output})


PACKAGE_MANAGERS = {"uv": Uv, "go": Go, "cargo": Cargo, "yarn": Yarn, "venv": Venv, "conda": Conda, "bazel": Bazel,
                    "go-modcacherw": WritableGo}
