"""The programs of bucket.py: those of programs.py and package_managers.py, with enough data for a cache of gigabytes."""
import re

import programs
import registry
from package_managers import PART_BYTES, PARTS, ToolError, Uv, WrongResult


class Ccache(programs.Ccache):
    STEPS_PER_S = 1
    SOURCES_MAX_BYTES = 96 << 20  # of the arrays; all source files are written in advance

    def __init__(self, settings):
        super().__init__(settings._replace(data_bytes=min(settings.data_bytes, self.SOURCES_MAX_BYTES)))


class Npm(programs.Npm):
    ENTRY_BYTES, STEPS_PER_S, ZIPF_EXPONENT = registry.LARGE_PAYLOAD_BYTES, 0.1, 0.8

    def choose_entry(self):
        return registry.FIRST_LARGE_PACKAGE + super().choose_entry()


class UvProgram(programs.Program):
    """A hit is a wheel that uv does not download."""

    ENTRY_BYTES, STEPS_PER_S, ZIPF_EXPONENT = PARTS * PART_BYTES, 0.5, 0.8
    PACKAGES = 8  # the store protects 16 entries that programs have only inspected so far, and there are two hosts

    def __init__(self, settings):
        super().__init__(settings)
        self.uv = Uv(self.home, f"{settings.cache}/uv", settings.registry)

    def step(self):
        packages = {self.choose_entry() for _ in range(self.PACKAGES)}
        try:
            log = self.uv.use(packages)
        except WrongResult as error:
            self.errors.append(f"{programs.WRONG_CONTENTS} of a package: {error}")
            return []
        except ToolError as error:
            raise OSError(str(error)) from error

        prepared = re.search(r"^Prepared (\d+) package", log, re.MULTILINE)
        misses = int(prepared[1]) if prepared else 0
        return [False] * misses + [True] * (len(packages) - misses)


PROGRAMS = {"ccache": Ccache, "npm": Npm, "uv": UvProgram}

if __name__ == "__main__":
    programs.main(PROGRAMS)
