/* A rule has a counter of the calls that its option would save (profile.c). It applies if those calls are many, and are
 * a large share of one process's work or of the whole mount's. The second case covers many short processes. */
#include "kvcore/cli/top/hints.h"

#include "kvcore/status/row.h"

enum { WRITEBACK, LAZYDIRTIMES, NOLOCK, RULES };

static const struct rule {
    const char *option, *counter;
    int count_min;
    int percent_min; /* of the calls that waited */
    const char *evidence, *benefit, *cost;
} rules[RULES] = {
    [WRITEBACK] = {"writeback", "bufferable_writes", 50, 40, "small writes or attribute changes waited for the server",
                   "to buffer them and send them together",
                   "Other hosts see a write only after close, fsync or a second. If this host crashes, buffered writes "
                   "are lost."},
    [LAZYDIRTIMES] = {"lazydirtimes", "dir_fetches", 50, 30,
                      "calls waited for a directory that other hosts keep changing", "to keep such a directory cached",
                      "The times and link count of a busy directory lag by up to 100 ms."},
    /* Opens never wait. The option is worth its cost only if there are ten of them for each call that does. */
    [NOLOCK] = {"nolock", "opens", 500, 1000, "opens and their closes went to kvfs, and no file was locked",
                "to let the kernel serve them",
                "Locks no longer exclude other hosts, and appends from several hosts can interleave."},
};

static bool may_help(int rule, const json_t *totals, const json_t *config, const json_t *stats)
{
    if (!row_is(stats, "store", "server") || row_is(config, "replica", "yes") ||
        row_is(config, rules[rule].option, "yes"))
        return false;
    if (rule == WRITEBACK) /* a mount with sync or dirsync buffers nothing */
        return !strstr(row_text(config, "mount"), "sync");
    if (rule == LAZYDIRTIMES)
        return row_integer(totals, "recalls") > 0;
    /* These counters exist once any program has used a lock, even before the window. */
    bool has_locks = json_object_get(stats, "calls.setlk") || json_object_get(stats, "calls.setlkw");
    return !has_locks && !row_is(config, "writeback", "yes") && !row_is(config, "direct_io", "yes");
}

static bool applies(const struct rule *rule, const json_t *row)
{
    json_int_t count = row_integer(row, rule->counter);
    return count >= rule->count_min && count * 100 >= row_integer(row, "waited") * rule->percent_min;
}

/* Returns the process that would gain most, else the totals, or NULL if the rule applies to neither. */
static const json_t *find_subject(const struct rule *rule, json_t *processes, const json_t *totals)
{
    const json_t *best = NULL;
    for (void *at = json_object_iter(processes); at; at = json_object_iter_next(processes, at)) {
        const json_t *row = json_object_iter_value(at);
        if (applies(rule, row) && row_integer(row, rule->counter) > row_integer(best, rule->counter))
            best = row;
    }
    return best ? best : applies(rule, totals) ? totals : NULL;
}

json_t *hints_find(json_t *window, const json_t *config, const json_t *stats)
{
    const json_t *totals = json_object_get(json_object_get(window, "mount"), "all");
    json_t *hints = json_array();
    for (int i = 0; i < RULES; i++) {
        const struct rule *rule = &rules[i];
        const json_t *row = find_subject(rule, json_object_get(window, "processes"), totals);
        /* With writeback, opens go to kvfs despite nolock. */
        if (!row || !may_help(i, totals, config, stats) || (i == NOLOCK && row_find(hints, "option", "writeback")))
            continue;
        const char *program = json_string_value(json_object_get(row, "program"));
        json_t *text = json_sprintf("%s: %lld %s. Mount with -o %s %s.", program ? program : "Several processes",
                                    row_integer(row, rule->counter), rule->evidence, rule->option, rule->benefit);
        json_array_append_new(hints, json_pack("{s:s,s:s?,s:o,s:s}", "option", rule->option, "program", program, "text",
                                               text, "cost", rule->cost));
    }
    return hints;
}
