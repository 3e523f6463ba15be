/* The server exits if it cannot load the file, and its log has the reason. The exception is a command of an AOF that
 * fails: the server continues, and only counts it.
 *
 * Nothing else happens while the server loads, so this file blocks instead of using the event loop.
 */
#include "kvcore/cli/copy/redis_loader.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/limits.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/socket_path.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

#define SOCKET_NAME           "redis.sock"
#define FAILED_COMMANDS_FIELD "\nunexpected_error_replies:"

enum {
    POLL_MS = 20,
    LISTEN_TIMEOUT_MS = 60000, /* a server listens before it loads */
    ARGUMENTS_MAX = 48,
    INFO_BYTES_MAX = 1 << 20,
    LOG_BYTES_MAX = 64 << 10,
    QUOTED_BYTES_MAX = 240,
};

/* --- starting the server --- */

/* Finds the absolute path without resolving the last name: Debian's redis-server is a link to redis-check-rdb. */
static bool find_program(const char *name, char ret_path[PATH_MAX])
{
    char entry[PATH_MAX], directory[PATH_MAX];
    const char *rest = getenv("PATH");
    for (rest = rest ? rest : "/usr/local/bin:/usr/bin"; *rest; rest += *rest == ':') {
        size_t len = strcspn(rest, ":");
        snprintf(entry, sizeof entry, "%.*s", (int)len, rest);
        rest += len;
        if (realpath(len ? entry : ".", directory) &&
            snprintf(ret_path, PATH_MAX, "%s/%s", directory, name) < PATH_MAX && access(ret_path, X_OK) == 0)
            return true;
    }
    return false;
}

static int start_server(struct redis_loader *loader, enum redis_file_kind kind, struct errmsg *errmsg)
{
    /* An AOF may contain any command. Redis never logs these, which could reach other files or hosts. */
    static const char *const disabled[] = {"CONFIG", "DEBUG", "MIGRATE", "MODULE", "REPLICAOF", "SLAVEOF"};
    char databases[16];
    snprintf(databases, sizeof databases, "%d", REDIS_LOADER_DATABASES);
    const char *const settings[][2] = {
        {"--port", "0"},
        {"--unixsocket", SOCKET_NAME},
        {"--save", ""},
        {"--databases", databases},
        {"--dbfilename", REDIS_FILE_RDB_NAME},
        {"--appendonly", kind == REDIS_FILE_RDB ? "no" : "yes"},
        {"--appendfilename", REDIS_FILE_AOF_NAME},
        {"--appendfsync", "no"},
        {"--aof-load-truncated", "no"},
        {"--auto-aof-rewrite-percentage", "0"},
        /* A server before Redis 7 rejects this setting. Without it, that server would start empty. */
        {"--appenddirname", kind == REDIS_FILE_MANIFEST ? REDIS_FILE_AOF_DIRECTORY : NULL},
    };
    const char *argv[ARGUMENTS_MAX] = {loader->program}, **next = argv + 1;
    for (size_t i = 0; i < sizeof settings / sizeof settings[0] && settings[i][1]; i++) {
        *next++ = settings[i][0];
        *next++ = settings[i][1];
    }
    for (size_t i = 0; i < sizeof disabled / sizeof disabled[0]; i++) {
        *next++ = "--rename-command";
        *next++ = disabled[i];
        *next++ = "";
    }
    return temp_process_start(&loader->process, argv, errmsg);
}

/* --- explaining a failure --- */

#define USE_ITS_SERVER "put the server that wrote it first in $PATH"
#define REPAIR_A_COPY  "copy it, then run redis-check-aof --fix on the copy"
#define USE_A_URL      "load it into a server of your own, and import from that server's URL"

/* The first error in the log that contains one of these texts determines the cause. */
static const struct failure {
    const char *text, *cause;
} failures[] = {
    {"Can't handle RDB format version", "is too old for this file's format; " USE_ITS_SERVER},
    {"Wrong signature", "does not know this file's format; " USE_ITS_SERVER},
    {"FATAL CONFIG FILE ERROR", "is too old; put Valkey, or Redis 7 or later, first in $PATH"},
    {"module data", "lacks a module that this file needs; " USE_A_URL},
    {"unknown command", "lacks a command of this file; " USE_ITS_SERVER ", or, if it needs a module, " USE_A_URL},
    {"AOF-loading-client", "failed to execute a command of this file; " USE_ITS_SERVER},
    {"configured to handle more than", "was started with too few databases for this file; " USE_A_URL},
    {"Out Of Memory", "ran out of memory; the whole file must fit"},
    {"Unexpected end of file", "found the file truncated; " REPAIR_A_COPY},
    {"incomplete MULTI", "found the file truncated; " REPAIR_A_COPY},
    {"Short read", "found the file damaged or truncated"},
    {" RDB ", "found the file damaged or truncated, or in another server's format"},
    {"Bad file format", "found the file damaged, or in another server's format"},
    {"append only file", "found the file damaged or incomplete"},
    {"AOF", "found the file damaged or incomplete"},
};

static void read_log(const struct redis_loader *loader, char ret_log[LOG_BYTES_MAX])
{
    char path[PATH_MAX + sizeof TEMP_PROCESS_LOG_NAME];
    snprintf(path, sizeof path, "%s/" TEMP_PROCESS_LOG_NAME, loader->process.directory);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t len = fd < 0 ? 0 : read(fd, ret_log, LOG_BYTES_MAX - 1);
    ret_log[len > 0 ? len : 0] = '\0';
    if (fd >= 0)
        close(fd);
}

/* Returns the message of a line if it may report an error, or NULL. A line of the log is "PID:ROLE DATE TIME LEVEL
 * MESSAGE", and the level of errors is '#'. What the server prints before it has a log has no such prefix. */
static const char *error_of_line(const char *line)
{
    char level;
    int start = 0;
    if (sscanf(line, "%*[0-9]:%*c %*s %*s %*s %*s %c %n", &level, &start) == 1 && level != '#')
        return NULL;
    /* Valkey's Lua engine reports at each start that CONFIG is disabled. */
    bool is_routine = strncasecmp(line + start, "warning", strlen("warning")) == 0 || strstr(line, "<lua> Unable");
    return line[start] && !is_routine ? line + start : NULL;
}

static const char *cause_of_error(const char *error)
{
    for (size_t i = 0; i < sizeof failures / sizeof failures[0]; i++)
        if (strcasestr(error, failures[i].text))
            return failures[i].cause;
    return NULL;
}

/* Shortens a long line at the end of a word. */
static void append_quote(struct errmsg *errmsg, const char *line)
{
    size_t len = strnlen(line, QUOTED_BYTES_MAX);
    const char *space = line[len] ? memrchr(line, ' ', len) : NULL;
    errmsg_append(errmsg, " (its log: \"%.*s%s\")", (int)(space ? (size_t)(space - line) : len), line,
                  line[len] ? " ..." : "");
}

/* Quotes the first error with a known cause, or else the last error. Later lines are mostly the report of
 * redis-check-rdb. A crash report contains all of INFO, which would match any cause. */
static int explain_failure(const struct redis_loader *loader, int signal, struct errmsg *errmsg)
{
    char log[LOG_BYTES_MAX], *position;
    const char *quoted = NULL, *cause = NULL;
    if (signal == SIGKILL)
        return errmsg_set(errmsg, -EIO, "%s was killed, possibly because the file does not fit in memory",
                          loader->program);
    read_log(loader, log);
    for (char *line = strtok_r(log, "\r\n", &position); line && !cause; line = strtok_r(NULL, "\r\n", &position)) {
        if (strstr(line, "BUG REPORT"))
            return errmsg_set(errmsg, -EIO, "%s crashed; " USE_ITS_SERVER, loader->program);
        const char *error = error_of_line(line);
        quoted = error ? error : quoted;
        cause = error ? cause_of_error(error) : NULL;
    }
    errmsg_set(errmsg, -EIO, "%s %s", loader->program, cause ? cause : "ended before the import was complete");
    if (quoted)
        append_quote(errmsg, quoted);
    return -EIO;
}

int redis_loader_check(const struct redis_loader *loader, struct errmsg *errmsg)
{
    int signal;
    return temp_process_has_ended(&loader->process, &signal) ? explain_failure(loader, signal, errmsg) : 0;
}

/* --- waiting for the server --- */

/* Replaces `info` with the reply to INFO, as a string. A server replies to that while it is loading. */
static int query_info(const char *path, struct buf *info)
{
    static const char request[] = "INFO\r\nQUIT\r\n";
    struct socket_path name;
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    int rc = socket_path_open(&name, path);
    if (rc < 0)
        return rc;
    memcpy(address.sun_path, name.text, sizeof address.sun_path);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0 || connect(fd, (struct sockaddr *)&address, sizeof address) < 0 ||
        send(fd, request, sizeof request - 1, MSG_NOSIGNAL) < 0)
        rc = -errno;
    info->len = 0;
    if (rc == 0)
        rc = buf_read_all(info, fd, INFO_BYTES_MAX);
    if (fd >= 0)
        close(fd);
    socket_path_close(&name);
    return rc < 0 ? rc : buf_append(info, "", 1);
}

/* Returns 0 for a field that this server lacks. */
static uint64_t info_number(const char *info, const char *field)
{
    const char *found = strstr(info, field);
    return found ? strtoull(found + strlen(field), NULL, 10) : 0;
}

static int await_loading(struct redis_loader *loader, struct buf *info, struct errmsg *errmsg)
{
    int64_t reply_ms = clock_now_ms();
    for (;; poll(NULL, 0, POLL_MS)) {
        int rc = query_info(loader->socket, info);
        if (rc == 0 && strstr(info->data, "\nloading:0") && strstr(info->data, "\r\n+OK\r\n"))
            return 0;
        if (redis_loader_check(loader, errmsg) < 0)
            return -EIO;
        if (rc == -ECONNRESET || (rc == 0 && strstr(info->data, "\nloading:1")))
            reply_ms = clock_now_ms();
        else if (clock_now_ms() - reply_ms > LISTEN_TIMEOUT_MS)
            return errmsg_set(errmsg, -ETIMEDOUT, "%s has not replied to INFO on its socket for %d s", loader->program,
                              LISTEN_TIMEOUT_MS / 1000);
    }
}

static void read_keyspace(struct redis_loader *loader, const char *info)
{
    for (const char *line = strstr(info, "# Keyspace"); line && (line = strstr(line, "\ndb")); line++) {
        unsigned long db = strtoul(line + strlen("\ndb"), NULL, 10);
        if (db < REDIS_LOADER_DATABASES)
            loader->has_keys[db] = true;
    }
    loader->expired_keys = info_number(info, "\nrdb_last_load_keys_expired:");
}

static int load_with(struct redis_loader *loader, const struct redis_file *file, struct errmsg *errmsg)
{
    struct buf info = {0};
    int rc = temp_process_init(&loader->process, errmsg);
    if (rc == 0 && snprintf(loader->socket, PATH_MAX, "%s/" SOCKET_NAME, loader->process.directory) >= PATH_MAX)
        rc = errmsg_set(errmsg, -ENAMETOOLONG, "$TMPDIR is too long");
    if (rc == 0)
        rc = redis_file_stage(file, loader->process.directory, errmsg);
    if (rc == 0)
        rc = start_server(loader, file->kind, errmsg);
    if (rc == 0)
        rc = await_loading(loader, &info, errmsg);
    if (rc == 0 && file->kind != REDIS_FILE_RDB && !strstr(info.data, FAILED_COMMANDS_FIELD))
        rc = errmsg_set(errmsg, -EIO,
                        "%s is too old to report failed commands; put Valkey, or Redis 7 or later, first in $PATH",
                        loader->program);
    if (rc == 0 && info_number(info.data, FAILED_COMMANDS_FIELD))
        rc = explain_failure(loader, 0, errmsg);
    if (rc == 0)
        read_keyspace(loader, info.data);
    else
        redis_loader_stop(loader);
    buf_close(&info);
    return rc;
}

int redis_loader_start(struct redis_loader *loader, const struct redis_file *file, struct errmsg *errmsg)
{
    static const char *const names[] = {"valkey-server", "redis-server"};
    struct errmsg attempt, attempts = {0};
    int rc = -ENOENT;
    *loader = (struct redis_loader){0};
    for (size_t i = 0; i < sizeof names / sizeof names[0] && rc < 0; i++) {
        if (!find_program(names[i], loader->program))
            continue;
        rc = load_with(loader, file, &attempt);
        if (rc < 0 && strcmp(attempt.text, attempts.text) != 0)
            errmsg_append(&attempts, "%s%s", attempts.text[0] ? ". " : "", attempt.text);
    }
    if (rc < 0)
        errmsg_set(errmsg, rc, "%s",
                   attempts.text[0] ? attempts.text
                                    : "reading Redis data files needs valkey-server or redis-server, and neither is in "
                                      "$PATH; install one, which need not run as a service");
    return rc;
}

void redis_loader_stop(struct redis_loader *loader) { temp_process_close(&loader->process); }
