/* Runs many mount simulations (mount_sim.h), and prints how many runs had each kind of violation. Exits with 1 if there
 * was one that is not a documented exception.
 */
#include "tests/sim/mount/mount_run.h"

#include <getopt.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

static const char usage[] =
    "Usage: simulate_mount [OPTION...] [SEEDS [FIRST_SEED]]\n"
    "       simulate_mount [OPTION...] --seconds N [FIRST_SEED]\n"
    "       simulate_mount [OPTION...] --seed SEED      prints the trace of one run\n"
    "  --workload NAME, --setting NAME   by default, the seeds cycle through all\n"
    "  --kernel 6.1|6.12|6.18|7.3        by default, the seed chooses one for each mount\n"
    "  --find VIOLATION                  report only this kind, even if it is a documented exception\n"
    "  --bug NAME                        omit one rule of the protocol\n"
    "  --restarts                        kill and upgrade the daemons at random\n"
    "  --notify                          mount with the option notify, in the random workloads\n"
    "  --kill-step N                     in the workload takeover, kill the daemon only at this step\n"
    "  --jobs N                          by default, one for each core\n";

struct plan {
    struct mount_options options; /* MOUNT_WORKLOADS and MOUNT_SETTINGS mean all */
    uint64_t first_seed, seeds, jobs;
    time_t deadline; /* 0 for none */
};

/* Shared by all processes. */
struct sums {
    _Atomic uint64_t calls, restarts, failures;
    _Atomic unsigned runs[MOUNT_WORKLOADS][MOUNT_SETTINGS];
    _Atomic unsigned violations[MOUNT_WORKLOADS][MOUNT_SETTINGS][MOUNT_VIOLATIONS];
};

static unsigned parse_name(const char *const *names, const char *name)
{
    for (unsigned i = 0; names[i]; i++)
        if (strcmp(names[i], name) == 0)
            return i;
    fprintf(stderr, "simulate_mount: unknown name '%s'; use one of:", name);
    while (*names)
        fprintf(stderr, " %s", *names++);
    fputc('\n', stderr);
    exit(2);
}

static uint64_t parse_number(const char *text)
{
    char *end;
    uint64_t number = strtoull(text, &end, 10);
    if (number && !*end && text[0] != '-')
        return number;
    fprintf(stderr, "simulate_mount: '%s' is not a positive number\n", text);
    exit(2);
}

static struct plan parse_plan(int argc, char **argv)
{
    static const struct option known[] = {
        {"workload", required_argument, NULL, 'w'}, {"setting", required_argument, NULL, 's'},
        {"kernel", required_argument, NULL, 'K'},   {"find", required_argument, NULL, 'f'},
        {"bug", required_argument, NULL, 'b'},      {"jobs", required_argument, NULL, 'j'},
        {"seconds", required_argument, NULL, 't'},  {"seed", required_argument, NULL, 'r'},
        {"restarts", no_argument, NULL, 'R'},       {"kill-step", required_argument, NULL, 'k'},
        {"notify", no_argument, NULL, 'n'},         {0}};
    struct plan plan = {.options = {.workload = MOUNT_WORKLOADS, .setting = MOUNT_SETTINGS},
                        .jobs = (uint64_t)sysconf(_SC_NPROCESSORS_ONLN)};
    for (int letter; (letter = getopt_long(argc, argv, "", known, NULL)) != -1;) {
        if (letter == 'w') {
            plan.options.workload = parse_name(mount_workload_names, optarg);
        } else if (letter == 's') {
            plan.options.setting = parse_name(mount_setting_names, optarg);
        } else if (letter == 'K') {
            plan.options.kernel = parse_name(mount_kernel_names, optarg);
        } else if (letter == 'f') {
            plan.options.wanted = parse_name(mount_violation_names, optarg);
        } else if (letter == 'b') {
            plan.options.bug = parse_name(mount_bug_names, optarg);
        } else if (letter == 'R') {
            plan.options.has_restarts = true;
        } else if (letter == 'n') {
            plan.options.has_notify = true;
        } else if (letter == 'k') {
            plan.options.kill_step = (unsigned)parse_number(optarg);
        } else if (letter == 'j') {
            plan.jobs = parse_number(optarg);
        } else if (letter == 't') {
            plan.deadline = time(NULL) + (time_t)parse_number(optarg);
        } else if (letter == 'r') {
            plan.options.seed = parse_number(optarg);
        } else {
            fputs(usage, stderr);
            exit(2);
        }
    }
    plan.seeds = plan.deadline ? UINT64_MAX : optind < argc ? parse_number(argv[optind++]) : 1000;
    plan.first_seed = optind < argc ? parse_number(argv[optind]) : 1;
    return plan;
}

static struct mount_options options_of(const struct plan *plan, uint64_t seed)
{
    struct mount_options options = plan->options;
    options.seed = seed;
    if (options.workload == MOUNT_WORKLOADS)
        options.workload = seed / MOUNT_SETTINGS % MOUNT_WORKLOADS;
    if (options.setting == MOUNT_SETTINGS)
        options.setting = seed % MOUNT_SETTINGS;
    return options;
}

static void run_job(const struct plan *plan, uint64_t job, struct sums *sums)
{
    for (uint64_t i = job; i < plan->seeds && (!plan->deadline || time(NULL) < plan->deadline); i += plan->jobs) {
        struct mount_options options = options_of(plan, plan->first_seed + i);
        struct mount_result result;
        mount_sim_run(&options, UINT64_MAX, &result);
        sums->calls += result.calls;
        sums->restarts += result.restarts;
        sums->failures += result.violation != VIOLATION_NONE;
        sums->runs[options.workload][options.setting]++;
        for (unsigned kind = 1; kind < MOUNT_VIOLATIONS; kind++)
            if (result.violation == kind || result.tolerated & 1u << kind)
                sums->violations[options.workload][options.setting][kind]++;
        if (result.violation)
            mount_sim_report(&options, &result);
    }
}

static void print_row(const struct sums *sums, enum mount_workload workload, enum mount_setting setting)
{
    printf("%-16s %-13s %6u runs", mount_workload_names[workload], mount_setting_names[setting],
           (unsigned)sums->runs[workload][setting]);
    for (unsigned kind = 1; kind < MOUNT_VIOLATIONS; kind++)
        if (sums->violations[workload][setting][kind])
            printf(", %u %s%s", (unsigned)sums->violations[workload][setting][kind], mount_violation_names[kind],
                   MOUNT_EXCEPTIONS & 1u << kind ? "*" : "");
    putchar('\n');
}

int main(int argc, char **argv)
{
    struct plan plan = parse_plan(argc, argv);
    if (plan.options.seed) {
        struct mount_options options = options_of(&plan, plan.options.seed);
        struct mount_result result;
        mount_sim_run(&options, 0, &result);
        return result.violation != VIOLATION_NONE;
    }
    struct sums *sums = mmap(NULL, sizeof *sums, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    CHECK(sums != MAP_FAILED);
    for (uint64_t job = 0; job < plan.jobs; job++) {
        pid_t child = fork();
        CHECK(child >= 0);
        if (child == 0) {
            run_job(&plan, job, sums);
            _exit(0);
        }
    }
    for (int status; wait(&status) > 0;)
        sums->failures += status != 0;
    for (unsigned workload = 0; workload < MOUNT_WORKLOADS; workload++)
        for (unsigned setting = 0; setting < MOUNT_SETTINGS; setting++)
            if (sums->runs[workload][setting])
                print_row(sums, workload, setting);
    printf("%" PRIu64 " calls, %" PRIu64 " restarts, %" PRIu64
           " failed runs; * marks a documented exception, which --find reports\n",
           (uint64_t)sums->calls, (uint64_t)sums->restarts, (uint64_t)sums->failures);
    return sums->failures != 0;
}
