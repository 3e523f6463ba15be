/* A rule has a counter of the calls that its option would save (profile.c). It applies if those calls take a real share
 * of the time in which one process, or the whole mount, was active. The second case covers many short processes. */
#include "kvcore/cli/top/hints.h"

#include "kvcore/status/row.h"

#include <sys/param.h>

enum { WRITEBACK, LAZYDIRTIMES, NOLOCK, RULES };

enum {
    ACTIVE_US_MIN = 10000,   /* a shorter burst of calls counts as this long */
    ROUND_TRIP_US_MAX = 250, /* between the kernel and kvfs; a longer gap is the program's own time */
};

static const struct rule {
    const char *option, *counter;
    int count_min;
    int percent_min;      /* of the calls that waited */
    int time_percent_min; /* of the active time */
    const char *evidence, *benefit, *cost;
} rules[RULES] = {
    [WRITEBACK] = {"writeback", "bufferable_writes", 10, 40, 25,
                   "small writes or attribute changes waited for the server", "to buffer them and send them together",
                   "Other hosts see a write only after close, fsync or a second. Errors appear at close or fsync. "
                   "If kvfs or this host crashes, buffered writes are lost."},
    [LAZYDIRTIMES] = {"lazydirtimes", "dir_fetches", 20, 30, 10,
                      "calls waited for a directory that other hosts keep changing", "to keep such a directory cached",
                      "The times and link count of a busy directory lag by up to 100 ms."},
    /* Opens never wait. The option is worth its cost only if there are ten of them for each call that does. */
    [NOLOCK] = {"nolock", "opens", 250, 1000, 10, "opens and their closes went to kvfs, and no file was locked",
                "to let the kernel serve them",
                "Locks no longer exclude other hosts, and appends from several hosts can interleave."},
};

static bool has_flag(const json_t *config, const char *flag)
{
    for (const char *at = row_text(config, "mount"); *at; at += strcspn(at, ","), at += *at == ',')
        if (strcspn(at, ",") == strlen(flag) && strncmp(at, flag, strlen(flag)) == 0)
            return true;
    return false;
}

static bool may_help(int rule, const json_t *totals, const json_t *config, const json_t *stats)
{
    if (!row_is(stats, "store", "server") || row_is(config, "replica", "yes") ||
        row_is(config, rules[rule].option, "yes"))
        return false;
    if (rule == WRITEBACK) /* a mount with sync or dirsync buffers nothing */
        return !has_flag(config, "sync") && !has_flag(config, "dirsync");
    if (rule == LAZYDIRTIMES)
        return row_integer(totals, "recalls") > 0;
    /* These counters exist once any program has used a lock. A restart resets them, but keeps the locks. */
    bool may_have_locks = json_object_get(stats, "calls.setlk") || json_object_get(stats, "calls.setlkw") ||
                          !row_is(stats, "restarts", "0");
    /* Such a mount rejects writes itself, so it gets every open (fsd/device.c). */
    bool rejects_writes = has_flag(config, "ro") && (json_object_get(config, "notify") ||
                                                     strncmp(row_text(config, "mountpoint"), "/dev/fd/", 8) == 0);
    return !may_have_locks && !rejects_writes && !row_integer(totals, "appends") &&
           !row_is(config, "writeback", "yes") && !row_is(config, "direct_io", "yes");
}

static json_int_t count_of(const struct rule *rule, const json_t *row)
{
    return row_integer(json_object_get(row, rule->counter), "calls");
}

static bool applies(const struct rule *rule, const json_t *row)
{
    json_int_t count = count_of(rule, row);
    double saved_us = row_number(json_object_get(row, rule->counter), "time_us");
    double active_us = MAX(1e6 * (row_number(row, "last") - row_number(row, "first")), ACTIVE_US_MIN);
    /* The trace's times omit the round trips of an open and its close. The shortest gap is an estimate of one. */
    if (rule == &rules[NOLOCK] && row_number(row, "gap") > 0)
        saved_us += 2 * (double)count * MIN(ROUND_TRIP_US_MAX, 1e6 * row_number(row, "gap"));
    return count >= rule->count_min && count * 100 >= row_integer(row, "waited") * rule->percent_min &&
           saved_us * 100 >= active_us * rule->time_percent_min;
}

/* Returns the process that would gain most, else the totals, or NULL if the rule applies to neither. */
static const json_t *find_subject(const struct rule *rule, json_t *processes, const json_t *totals)
{
    const json_t *best = NULL;
    for (void *at = json_object_iter(processes); at; at = json_object_iter_next(processes, at)) {
        const json_t *row = json_object_iter_value(at);
        if (applies(rule, row) && count_of(rule, row) > count_of(rule, best))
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
        json_t *text =
            json_sprintf("%s: %lld %s. Unmount, and mount with -o %s %s.", program ? program : "Several processes",
                         count_of(rule, row), rule->evidence, rule->option, rule->benefit);
        json_array_append_new(hints, json_pack("{s:s,s:s?,s:o,s:s}", "option", rule->option, "program", program, "text",
                                               text, "cost", rule->cost));
    }
    return hints;
}
