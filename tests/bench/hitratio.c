/* Prints the hit ratios of the loads in tests/support/cache_load.h, under maxmemory and under a directory's limit.
 *
 *   hitratio [REGEX [FILES]]     runs the rows that match, such as 'ccache.*lru', in a cache of FILES files (3000)
 */
#include "tests/support/cache_load.h"
#include "tests/support/rng.h"

#include <regex.h>

enum { FILES_DEFAULT = 3000, FILES_MIN = 100, FILES_MAX = 1000000, FAST_FILL_S = 5, SLOW_FILL_S = 3600 };

static void print_rows(const regex_t *filter, struct cache_load load, unsigned fill_s, bool is_cached)
{
    load.fill_s = fill_s;
    load.is_cached = is_cached;
    for (load.policy = EVICT_LRU; load.policy <= EVICT_LFU; load.policy++) {
        char title[80];
        snprintf(title, sizeof title, "%s, full in %u s, %s%s", cache_load_names[load.kind], fill_s,
                 is_cached ? "cached, " : "", evict_policy_names[load.policy]);
        if (regexec(filter, title, 0, NULL, 0))
            continue;
        printf("%-52s", title);
        for (load.bound = 0; load.bound < BOUND_KINDS; load.bound++) {
            struct cache_load_result result = cache_load_run(&load);
            printf(" %8.1f %5.0f", result.hit_percent, result.cpu_ns);
        }
        putchar('\n');
    }
}

int main(int argc, char **argv)
{
    regex_t filter;
    unsigned long files = argc > 2 ? strtoul(argv[2], NULL, 10) : FILES_DEFAULT;
    if (argc > 3 || files < FILES_MIN || files > FILES_MAX || regcomp(&filter, argc > 1 ? argv[1] : "", REG_EXTENDED)) {
        fprintf(stderr, "usage: hitratio [REGEX [FILES]], with %d to %d files\n", FILES_MIN, FILES_MAX);
        return 2;
    }
    printf("%-52s %14s %14s %14s\n", "hits in %, and CPU ns for each read", "maxmemory", "limit", "small limit");
    for (struct cache_load load = {.files = (unsigned)files, .seed = rng_seed()}; load.kind < LOAD_KINDS; load.kind++) {
        print_rows(&filter, load, SLOW_FILL_S, false);
        if (load.kind <= LOAD_PACKAGES)
            print_rows(&filter, load, SLOW_FILL_S, true);
        else
            print_rows(&filter, load, FAST_FILL_S, false);
    }
    regfree(&filter);
    return 0;
}
