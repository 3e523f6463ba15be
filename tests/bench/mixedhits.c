/* Prints the hit ratios of the loads in tests/support/mixed_load.h, beside those of an exact LRU.
 *
 *   mixedhits [REGEX]     runs the rows that match, such as 'packages.*limit'
 */
#include "tests/support/mixed_load.h"
#include "tests/support/rng.h"

#include <regex.h>

enum { FILES = 3000 };

int main(int argc, char **argv)
{
    regex_t filter;
    if (argc > 2 || regcomp(&filter, argc > 1 ? argv[1] : "", REG_EXTENDED)) {
        fprintf(stderr, "usage: mixedhits [REGEX]\n");
        return 2;
    }

    uint64_t seed = rng_seed();
    printf("%-52s %8s %8s %8s\n", "", "hits, %", "exact", "partial");
    for (unsigned row = 0; row < MIX_KINDS * ARRIVAL_KINDS * 4; row++) {
        const struct mixed_load load = {
            row / 4 / ARRIVAL_KINDS, row / 4 % ARRIVAL_KINDS, row & 2, row & 1, FILES, seed};
        char title[80];
        snprintf(title, sizeof title, "%s, %s, %s%s", mixed_tools_names[load.tools], mixed_arrival_names[load.arrival],
                 load.has_limit ? "limit" : "maxmemory", load.has_du ? ", du" : "");
        if (regexec(&filter, title, 0, NULL, 0))
            continue;

        struct mixed_result result = mixed_load_run(&load);
        printf("%-52s %8.1f %8.1f %8u\n", title, result.hit_percent, result.exact_percent, result.partial_reads);
    }
    regfree(&filter);
    return 0;
}
