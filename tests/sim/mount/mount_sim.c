#include "tests/sim/mount/mount_sim.h"

#include "tests/sim/mount/mount_cache_lease.h"
#include "tests/sim/mount/mount_costs.h"
#include "tests/sim/mount/mount_lazy_times.h"
#include "tests/sim/mount/mount_power.h"
#include "tests/sim/mount/mount_prefetch.h"
#include "tests/sim/mount/mount_programs.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_scripted.h"
#include "tests/sim/mount/mount_takeover.h"
#include "tests/sim/mount/mount_timed_names.h"
#include "tests/sim/mount/mount_trees.h"

#include <fcntl.h>
#include <ftw.h>
#include <limits.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>
#include <xxhash.h>

enum { RUN_CPU_S = 60 };

#define X(symbol, name) name,
const char *const mount_workload_names[] = {MOUNT_WORKLOAD_LIST(X) NULL};
const char *const mount_setting_names[] = {MOUNT_SETTING_LIST(X) NULL};
const char *const mount_violation_names[] = {MOUNT_VIOLATION_LIST(X) NULL};
const char *const mount_bug_names[] = {MOUNT_BUG_LIST(X) NULL};
#undef X
const char *const mount_kernel_names[] = {"any", "6.1", "6.12", "6.18", "7.3", NULL};

static void run_child(const struct mount_options *options, const char *dir, uint64_t first_line,
                      struct mount_result *result)
{
    static const int crash_signals[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL};
    char short_dir[32]; /* the path of a Unix socket is limited */
    snprintf(short_dir, sizeof short_dir, "/proc/self/fd/%d", open(dir, O_PATH));
    setenv("TMPDIR", short_dir, true); /* for the recovery files of writeback */
    for (size_t i = 0; i < sizeof crash_signals / sizeof *crash_signals; i++)
        signal(crash_signals[i], SIG_DFL); /* cmocka's handler would continue with the next test */
    (void)setrlimit(RLIMIT_CPU, &(struct rlimit){RUN_CPU_S, RUN_CPU_S});
    mount_run = (struct mount_run){
        .options = *options,
        .result = result,
        .dir = short_dir,
        .first_line = first_line,
        .tolerated = options->wanted ? ~(1u << options->wanted) : MOUNT_EXCEPTIONS,
        .rng = {XXH3_64bits_withSeed(&options->seed, sizeof options->seed, options->workload) | 1},
    };
    if (options->workload == WORKLOAD_POWER)
        power_run();
    else if (options->workload == WORKLOAD_CACHE_LEASE)
        cache_lease_run();
    else if (options->workload == WORKLOAD_LAZY_TIMES)
        lazy_times_run();
    else if (options->workload == WORKLOAD_SCRIPTED)
        scripted_run();
    else if (options->workload == WORKLOAD_TAKEOVER)
        takeover_run();
    else if (options->workload == WORKLOAD_PREFETCH)
        prefetch_run();
    else if (options->workload == WORKLOAD_TREES)
        trees_run();
    else if (options->workload == WORKLOAD_COSTS)
        costs_run();
    else if (options->workload == WORKLOAD_TIMED_NAMES)
        timed_names_run();
    else
        programs_run();
    run_exit();
}

static int remove_entry(const char *path, const struct stat *attr, int type, struct FTW *walk)
{
    (void)attr;
    (void)type;
    (void)walk;
    return remove(path);
}

void mount_sim_run(const struct mount_options *options, uint64_t first_line, struct mount_result *ret_result)
{
    char dir[PATH_MAX];
    int status;
    struct mount_result *result = mmap(NULL, sizeof *result, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    snprintf(dir, sizeof dir, "%s/kvfs-mount-sim-XXXXXX", getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
    CHECK(result != MAP_FAILED && mkdtemp(dir));
    fflush(NULL);
    pid_t child = fork();
    if (child == 0)
        run_child(options, dir, first_line, result);
    CHECK(child > 0 && waitpid(child, &status, 0) == child);
    if (status) {
        result->violation = VIOLATION_CRASH;
        snprintf(result->text, sizeof result->text, "the process has ended with status %#x", (unsigned)status);
    }
    *ret_result = *result;
    CHECK(nftw(dir, remove_entry, 4, FTW_DEPTH | FTW_PHYS) == 0 && munmap(result, sizeof *result) == 0);
}

void mount_sim_report(const struct mount_options *options, const struct mount_result *result)
{
    printf("%s: %s\n    build/tests/sim/mount/simulate_mount --workload %s --setting %s%s%s%s%s%s%s --seed %" PRIu64
           "\n",
           mount_violation_names[result->violation], result->text, mount_workload_names[options->workload],
           mount_setting_names[options->setting], options->has_restarts ? " --restarts" : "",
           options->has_notify ? " --notify" : "",
           options->kernel ? run_format(" --kernel %s", mount_kernel_names[options->kernel]) : "",
           options->kill_step ? run_format(" --kill-step %u", options->kill_step) : "",
           options->bug ? run_format(" --bug %s", mount_bug_names[options->bug]) : "",
           options->wanted ? run_format(" --find %s", mount_violation_names[options->wanted]) : "", options->seed);
    fflush(stdout);
}
