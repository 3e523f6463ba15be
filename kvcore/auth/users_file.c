#include "kvcore/auth/users_file.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/log.h"
#include "kvcore/config/credential.h"
#include "kvcore/os/file_stamp.h"

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/inotify.h>
#include <unistd.h>

enum {
    POLL_MS = 1000,
    READS_MAX = 8,
    DEBOUNCE_MS = 200, /* delay before accepting a file without a final newline */
    WRITER_MS = 10000, /* delay before accepting a newline-terminated file that its writer keeps open */
};

struct users_file {
    char path[PATH_MAX];
    struct users *users;
    struct buf text;          /* the text from which `users` was parsed */
    struct file_stamp stamp;  /* taken when the file was last read */
    uint64_t writer_until_ms; /* end of the wait for an active writer, or 0 if none is known */
    bool needs_reread;        /* read the file again even if its stamp is unchanged */
    bool read_failed;
    bool copy_is_outdated;    /* see credential.h */
    struct errmsg last_error; /* the last error logged, or "" if the file is valid */
    users_file_on_change *on_change;
    void *owner;
    int inotify; /* negative if inotify is unavailable; `watch` is then unused */
    uv_poll_t watch;
    uv_timer_t timer;
    unsigned open; /* number of open libuv handles */
};

/* --- reading --- */

/* Opens with O_NONBLOCK, so that a FIFO without a writer cannot block the loop. */
static int read_text(const char *path, struct buf *text, struct errmsg *errmsg)
{
    char credential[PATH_MAX];
    int fd = open(credential_path(path, credential), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    int rc = fd < 0 ? -errno : lseek(fd, 0, SEEK_SET) < 0 ? -ESPIPE : buf_read_all(text, fd, USERS_FILE_BYTES_MAX);
    if (fd >= 0)
        close(fd);
    return rc < 0 ? errmsg_set(errmsg, rc, "users file %s: %s", path,
                               rc == -ESPIPE ? "a pipe cannot be reloaded; use a regular file" : strerror(-rc))
                  : rc;
}

static int parse(const char *path, const struct buf *text, struct users **ret_users, struct errmsg *errmsg)
{
    struct errmsg cause = {.text = "out of memory"};
    int rc = users_parse(buf_bytes(text), ret_users, &cause);
    return rc < 0 ? errmsg_set(errmsg, rc, "users file %s: %s", path, cause.text) : rc;
}

/* Parses the text and, if it is valid, takes ownership of it and replaces the table. */
static int install_table(struct users_file *file, struct buf *text, struct errmsg *errmsg)
{
    struct users *before = file->users;
    int rc = parse(file->path, text, &file->users, errmsg);
    if (rc < 0)
        return rc;
    buf_close(&file->text);
    file->text = *text;
    *text = (struct buf){0};
    size_t count = users_count(file->users);
    log_info("%s has changed: there %s %zu user%s", file->path, count == 1 ? "is" : "are", count,
             count == 1 ? "" : "s");
    file->on_change(file->owner, file->users);
    users_free(before);
    return 0;
}

/* --- change detection --- */

static const char outdated_copy[] = "only root may read the users file, and it has changed since systemd copied it: "
                                    "run `systemctl reload` on this service";

static bool update_stamp(struct users_file *file)
{
    char credential[PATH_MAX];
    return file_stamp_update(&file->stamp, credential_path(file->path, credential));
}

/* Returns whether inotify has reported a change to the file. The stamp alone is not enough, because two changes within
 * one tick of the file system's clock may leave it unchanged. */
static bool drain_events(struct users_file *file)
{
    alignas(struct inotify_event) char events[4096];
    const char *slash = strrchr(file->path, '/'), *name = slash ? slash + 1 : file->path;
    bool has_event = false;
    for (ssize_t len; file->inotify >= 0 && (len = read(file->inotify, events, sizeof events)) > 0;)
        for (const char *at = events; at < events + len;) {
            const struct inotify_event *event = (const void *)at;
            at += sizeof *event + event->len;
            has_event |= event->mask & IN_Q_OVERFLOW;
            if (!event->len || strcmp(event->name, name) != 0)
                continue;
            has_event = true;
            file->writer_until_ms = event->mask & IN_MODIFY ? uv_now(file->timer.loop) + WRITER_MS : 0;
        }
    return has_event;
}

static void on_timer(uv_timer_t *timer);

/* `is_stable` means that the file has not changed during the debounce delay. */
static void reload(struct users_file *file, bool is_stable)
{
    struct buf text = {0};
    struct errmsg errmsg = {0};
    file->needs_reread = true;
    if (uv_now(file->timer.loop) < file->writer_until_ms)
        return;

    /* An event during the read need not mean a writer: `kv passwd` closes the file after its rename. So read again at
     * once, and defer the reload only if the events do not stop. */
    int rc, reads = 0;
    bool is_changing;
    do {
        text.len = 0;
        errmsg.text[0] = '\0';
        rc = read_text(file->path, &text, &errmsg);
        is_changing = drain_events(file);
    } while (is_changing && ++reads < READS_MAX);

    bool differs = rc == 0 && !bytes_equal(buf_bytes(&text), buf_bytes(&file->text));
    bool seems_truncated = rc < 0 || (differs && (!text.len || text.data[text.len - 1] != '\n'));
    file->needs_reread = is_changing || uv_now(file->timer.loop) < file->writer_until_ms ||
                         (seems_truncated && (!is_stable || file->writer_until_ms));
    file->read_failed = rc < 0;
    if (file->needs_reread) {
        uv_timer_start(&file->timer, on_timer, DEBOUNCE_MS, POLL_MS);
    } else {
        rc = differs ? install_table(file, &text, &errmsg) : rc;
        if (rc < 0 && strcmp(errmsg.text, file->last_error.text) != 0)
            log_error("%s; keeping the previous users", errmsg.text);
        file->last_error = errmsg;
    }
    buf_close(&text);
}

/* Returns whether the file has changed. */
static bool reload_if_changed(struct users_file *file)
{
    bool has_changed = drain_events(file);
    has_changed |= update_stamp(file);
    if (has_changed)
        reload(file, false);
    return has_changed;
}

void users_file_check(struct users_file *file) { reload_if_changed(file); }

/* Also retries after a failed read, whose cause may be transient, such as a lack of descriptors. */
static void on_timer(uv_timer_t *timer)
{
    struct users_file *file = timer->data;
    if (!reload_if_changed(file) && (file->needs_reread || file->read_failed))
        reload(file, true);
    bool was_outdated = file->copy_is_outdated;
    file->copy_is_outdated = credential_is_outdated(file->path);
    if (file->copy_is_outdated && !was_outdated)
        log_warning("%s: %s", file->path, outdated_copy);
}

static void on_events(uv_poll_t *watch, int status, int events)
{
    struct users_file *file = watch->data;
    (void)status, (void)events;
    if (!drain_events(file))
        return;
    update_stamp(file);
    reload(file, false);
}

static void watch(struct users_file *file, uv_loop_t *loop)
{
    char directory[PATH_MAX];
    uv_timer_init(loop, &file->timer);
    uv_timer_start(&file->timer, on_timer, POLL_MS, POLL_MS);
    file->timer.data = file->watch.data = file;
    file->open = 1;
    file->inotify = inotify_init1(IN_NONBLOCK | IN_CLOEXEC);
    int rc = file->inotify < 0 ? -1
                               : inotify_add_watch(file->inotify, dirname(strcpy(directory, file->path)),
                                                   IN_MODIFY | IN_CLOSE_WRITE | IN_MOVED_TO);
    rc = rc < 0 ? -errno : uv_poll_init(loop, &file->watch, file->inotify);
    if (rc == 0) {
        uv_poll_start(&file->watch, UV_READABLE, on_events);
        file->open++;
        return;
    }
    log_warning("changes to %s may take a second to apply: inotify: %s", file->path, strerror(-rc));
    if (file->inotify >= 0)
        close(file->inotify);
    file->inotify = -1;
}

/* --- lifecycle --- */

static void free_memory(struct users_file *file)
{
    users_free(file->users);
    buf_close(&file->text);
    free(file);
}

int users_file_new(uv_loop_t *loop, const char *path, users_file_on_change *on_change, void *owner,
                   struct users_file **ret_file, struct errmsg *errmsg)
{
    struct users_file *file = calloc(1, sizeof *file);
    if (!file)
        return errmsg_set(errmsg, -ENOMEM, "users file %s: out of memory", path);
    snprintf(file->path, sizeof file->path, "%s", path);
    file->on_change = on_change;
    file->owner = owner;
    update_stamp(file);
    int rc = read_text(path, &file->text, errmsg);
    if (rc == 0)
        rc = parse(path, &file->text, &file->users, errmsg);
    if (rc < 0) {
        free_memory(file);
        return rc;
    }
    watch(file, loop);
    *ret_file = file;
    return 0;
}

static void on_closed(uv_handle_t *handle)
{
    struct users_file *file = handle->data;
    if (--file->open == 0)
        free_memory(file);
}

void users_file_free(struct users_file *file)
{
    if (!file)
        return;
    uv_close((uv_handle_t *)&file->timer, on_closed);
    if (file->inotify < 0)
        return;
    uv_close((uv_handle_t *)&file->watch, on_closed);
    close(file->inotify);
}

const struct users *users_file_table(const struct users_file *file) { return file ? file->users : NULL; }

const char *users_file_error(const struct users_file *file)
{
    return !file ? "" : file->copy_is_outdated ? outdated_copy : file->last_error.text;
}
