#include "kvcore/redis/refusals.h"

#include "kvcore/base/log.h"
#include "kvcore/rpc/fields.h"

#include <stdio.h>

enum { REMEDY_BYTES = 128, LOGGED_ERROR_BYTES = 320 };

enum {
    MOVED_SPAN_MS = 1000, /* a Cluster client has read the new slot map by then */
    MOVED_ERRORS_MIN = 3, /* on one connection */
    MOVED_CONNS_MIN = 10,
    MOVED_CONNS_SPAN_MS = 60000, /* after a switchover, each Cluster client gets one error too */
    MOVED_CONNS_PAUSE_MS = 10000,
};

#define PATTERNS(...) ((const char *const[]){__VA_ARGS__, NULL})

/* A pattern matches the start of an error, or any part if it begins with '*'. The first matching reason applies. */
static const struct {
    const char *name;
    char remedy[REMEDY_BYTES];
    const char *const *patterns;
} reasons[REFUSAL_NONE] = {
    [REFUSAL_FLUSH] = {"flush",
                       "Give the application a database from 1 to 15 and use FLUSHDB, or set redis-allow-flush.",
                       PATTERNS("*would remove every file")},
    [REFUSAL_TRANSACTION] = {"transaction",
                             "Set split-transactions in kvproxy, or give the transaction's keys one {tag}.",
                             PATTERNS("CROSSSLOT the transaction's keys")},
    [REFUSAL_CROSS_SHARD] = {"cross_shard",
                             "Give the keys one {tag}, or use a database from 1 to 15, which is on one shard.",
                             PATTERNS("CROSSSLOT ")},
    [REFUSAL_SLOT] = {"slot", "Connect to kvproxy, with a client that is not in cluster mode.",
                      PATTERNS("ASK ", "ERR these keys have one slot")},
    [REFUSAL_SCRIPTS_OFF] = {"scripts_off", "Set redis-allow-scripts to yes.", PATTERNS("ERR scripts are turned off")},
    [REFUSAL_SCRIPT] = {"script", "Change the script; the error in the log names the limit or the missing feature.",
                        PATTERNS("ERR the script uses", "ERR the script has run", "ERR the script was stopped",
                                 "ERR a script may", "ERR cannot create the timer",
                                 "ERR This Redis command is not allowed", "ERR Error compiling script",
                                 "*a script cannot", "*nonexistent global variable", "*attempt to call a nil value",
                                 "*kvfs does not support", "*before the call of setmetatable",
                                 "*JSON: unable to decode byte")},
    [REFUSAL_LIMIT] = {"limit", "Use shorter keys, or send or request less at a time; the log names the limit.",
                       PATTERNS("ERR key too long", "ERR pattern too long", "ERR a command ", "ERR a transaction ",
                                "ERR the matching keys exceed", "ERR the values are too long",
                                "ERR the value is too large", "ERR the replies of", "ERR the reply is too long",
                                "*does not fit in the reply", "*send this command outside MULTI",
                                "TRYAGAIN the server holds", "TRYAGAIN the results of")},
    [REFUSAL_OPTION] = {"option", "Check the command's options against COMMAND DOCS; kvfs may lack one.",
                        PATTERNS("ERR syntax error")},
    [REFUSAL_OTHER] = {"other", "The logged error names the cause.",
                       PATTERNS("NOPERM the key is below", "WRONGTYPE Operation against")},
    [REFUSAL_MOVED] = {"moved", "A client that is not in cluster mode must connect to kvproxy.", PATTERNS("MOVED ")},
    [REFUSAL_MOVED_REPEATEDLY] = {"moved_repeatedly",
                                  "Unless the client is in cluster mode, connect it to kvproxy, which follows "
                                  "failovers; `kv setup client --redis` starts one.",
                                  (const char *const[]){NULL}},
    [REFUSAL_UNAVAILABLE] = {"unavailable", "If this continues, check the store with `kv top`.",
                             PATTERNS("TRYAGAIN ", "CLUSTERDOWN ")},
};

/* The errors that a single Redis sends in the same situation. */
static const char *const *const redis_errors =
    PATTERNS("OOM ", "NOSCRIPT ", "NOPERM ", "NOAUTH ", "WRONGPASS ", "NOPROTO ", "READONLY ", "LOADING ", "MISCONF ",
             "EXECABORT ",
             /* arguments */
             "ERR value is ", "ERR invalid expire time", "ERR invalid cursor", "ERR DB index", "ERR offset is",
             "ERR timeout is", "ERR count should", "ERR Unsupported option", "ERR NX and XX", "ERR GT and LT",
             "ERR If you want both", "*wrong number of arguments",
             /* keys and values */
             "ERR no such key", "ERR source and destination", "ERR increment ", "ERR decrement ", "ERR string exceeds",
             /* transactions and scripts */
             "ERR WATCH inside", "ERR MULTI calls", "ERR DISCARD without", "ERR EXEC without", "ERR Number of keys",
             "ERR Write commands are not", "ERR SCRIPT FLUSH only",
             /* connections and administration */
             "ERR AUTH <password>", "ERR Protocol version", "ERR Syntax error in HELLO", "ERR max number of clients",
             "ERR No such client", "ERR Unknown client type", "ERR Invalid client ID", "ERR client-id should",
             "ERR Unrecognized option", "*cannot contain spaces", "ERR WAIT cannot", "ERR This instance has cluster",
             "ERR Invalid command specified", "ERR Invalid number of arguments", "ERR The command has no key");

static bool matches_any(const char *const *patterns, struct bytes error)
{
    for (; *patterns; patterns++) {
        const char *pattern = *patterns;
        size_t len = strlen(pattern);
        if (pattern[0] == '*' ? memmem(error.data, error.len, pattern + 1, len - 1) != NULL
                              : len <= error.len && memcmp(error.data, pattern, len) == 0)
            return true;
    }
    return false;
}

enum refusal_reason refusal_classify_listed(struct bytes error)
{
    enum refusal_reason reason = 0;
    while (reason < REFUSAL_NONE && !matches_any(reasons[reason].patterns, error))
        reason++;
    return reason;
}

enum refusal_reason refusal_classify(struct bytes error)
{
    enum refusal_reason reason = refusal_classify_listed(error);
    return reason == REFUSAL_NONE && !matches_any(redis_errors, error) ? REFUSAL_OTHER : reason;
}

/* Cluster clients follow MOVED after every migration, and an outage has findings of its own. */
static bool is_warning(enum refusal_reason reason) { return reason != REFUSAL_MOVED && reason != REFUSAL_UNAVAILABLE; }

static bool is_recent(const struct refusal_counter *counter, int64_t now_ms)
{
    return counter->count && now_ms - counter->last_ms < REFUSAL_RECENT_MS;
}

/* Names and errors contain bytes that the client has chosen. */
static void make_printable(char *text)
{
    for (; *text; text++)
        if (*text < ' ' || *text > '~')
            *text = '?';
}

void refusals_add(struct refusals *table, const struct refusal *refusal, int64_t now_ms)
{
    if (refusal->reason == REFUSAL_NONE)
        return;
    struct refusal_counter *counter = &table->by_reason[refusal->reason];
    if (!is_recent(counter, now_ms))
        memset(counter->is_logged, 0, sizeof counter->is_logged);
    counter->count++;
    counter->last_ms = now_ms;
    snprintf(counter->last_source, sizeof counter->last_source, "%.24s from %.48s%s%.40s",
             refusal->command ? refusal->command->name : "input", refusal->address, refusal->name[0] ? " named " : "",
             refusal->name);
    make_printable(counter->last_source);

    bool *is_logged = &counter->is_logged[refusal->command ? refusal->command->id : RESP_CMD_COUNT];
    if (*is_logged)
        return;
    *is_logged = true;
    char error[LOGGED_ERROR_BYTES];
    snprintf(error, sizeof error, "%.*s", (int)refusal->error.len, refusal->error.data);
    make_printable(error);
    log_line(is_warning(refusal->reason) ? LOG_LEVEL_WARNING : LOG_LEVEL_INFO,
             "rejected %s (library '%s'), which a single Redis may accept: \"%s\". %s Further ones are only counted, "
             "as '%s' in `kv info refusals`",
             counter->last_source, refusal->library, error, reasons[refusal->reason].remedy,
             reasons[refusal->reason].name);
}

/* Returns whether the series has now lasted for `span_ms`, and has `count_min` errors. */
static bool extend_series(struct moved_series *series, int64_t pause_ms, int64_t span_ms, uint64_t count_min,
                          int64_t now_ms)
{
    if (!series->count || now_ms - series->last_ms >= pause_ms)
        *series = (struct moved_series){.first_ms = now_ms};
    series->last_ms = now_ms;
    return ++series->count >= count_min && now_ms - series->first_ms >= span_ms;
}

/* Some clients, as in PHP, open a connection for each request, and so get only one error on each. */
bool refusals_track_moved(struct refusals *table, struct moved_series *of_conn, int64_t now_ms)
{
    bool has_many_conns = !of_conn->count && extend_series(&table->first_moved, MOVED_CONNS_PAUSE_MS,
                                                           MOVED_CONNS_SPAN_MS, MOVED_CONNS_MIN, now_ms);
    return extend_series(of_conn, INT64_MAX, MOVED_SPAN_MS, MOVED_ERRORS_MIN, now_ms) || has_many_conns;
}

void refusals_add_info(const struct refusals *table, int64_t now_ms, struct kv_fields *fields)
{
    char sources[REFUSAL_NONE * (sizeof table->by_reason->last_source + 32)],
        remedies[REFUSAL_NONE * (REMEDY_BYTES + 1)];
    size_t sources_len = 0, remedies_len = 0;
    for (enum refusal_reason reason = 0; reason < REFUSAL_NONE; reason++) {
        const struct refusal_counter *counter = &table->by_reason[reason];
        fields_label(fields, "reason", bytes_of(reasons[reason].name));
        fields_counter(fields, "refusals", counter->count, "Rejected commands that a single Redis would execute.");
        fields_label_end(fields);
        if (!is_warning(reason) || !is_recent(counter, now_ms))
            continue;
        sources_len += (size_t)snprintf(sources + sources_len, sizeof sources - sources_len, "%s%s (%s)",
                                        sources_len ? ", " : "", counter->last_source, reasons[reason].name);
        remedies_len += (size_t)snprintf(remedies + remedies_len, sizeof remedies - remedies_len, "%s%s",
                                         remedies_len ? " " : "", reasons[reason].remedy);
    }
    if (!sources_len)
        return;
    fields_bytes(fields, "clients.refusals", bytes_make(sources, sources_len));
    fields_bytes(fields, "clients.refusal_remedies", bytes_make(remedies, remedies_len));
}
