"""Usage: contend_names.py PROCESSES DIRECTORY DIRECTORY

Changes the same names through two mounts of one directory, with PROCESSES writers on each. Fails if getcwd fails
meanwhile, or if one mount misses a completed change of the other.
"""
import contextlib
import multiprocessing
import os
import sys

ROUNDS = 20


def change_names(start, here, there):
    own = f"own{os.getpid()}"
    start.wait()
    for _ in range(ROUNDS):
        with contextlib.suppress(FileExistsError):
            os.mknod(f"{here}/a")
        os.path.exists(f"{here}/a")
        with contextlib.suppress(FileNotFoundError):
            os.unlink(f"{here}/a")
        assert not os.path.exists(f"{there}/{own}")
        os.close(os.open(f"{here}/{own}", os.O_CREAT))
        assert own in os.listdir(there) and os.path.exists(f"{there}/{own}")
        os.rename(f"{here}/{own}", f"{here}/a")


def main():
    count, directories, cwd = int(sys.argv[1]), sys.argv[2:], os.getcwd()
    start = multiprocessing.Barrier(2 * count)
    writers = [multiprocessing.Process(target=change_names, args=(start, *pair), daemon=True)
               for pair in [directories, directories[::-1]] * count]
    for writer in writers:
        writer.start()
    for writer in writers:
        while writer.is_alive():
            assert os.path.isdir(cwd) and os.getcwd() == cwd
            for directory in directories:
                os.path.exists(f"{directory}/a")
            writer.join(0.002)
        assert writer.exitcode == 0


if __name__ == "__main__":
    main()
