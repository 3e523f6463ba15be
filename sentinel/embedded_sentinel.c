#include "sentinel/embedded_sentinel.h"

#include "kvcore/base/error.h"
#include "kvcore/os/host_id.h"
#include "sentinel/paxos/paxos_uv.h"
#include "sentinel/sentinel.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    SUMMARY_PERIOD_MS = 1000,
    SUMMARY_STARTUP_PERIOD_MS = 50, /* until the sentinel votes and monitors a shard */
    STARTUP_SUMMARIES_MAX = 200,
};

struct embedded_sentinel {
    struct settings settings;
    uv_loop_t loop;
    uv_async_t wakeup; /* the owner's thread has changed down_after_ms or must_stop */
    uv_thread_t thread;
    struct sentinel *sentinel;
    uv_timer_t summary_timer;
    uint64_t summary_count;
    pthread_mutex_t lock; /* protects the fields below */
    struct summary summary;
    uint32_t down_after_ms;
    bool must_stop;
};

static int read_settings(struct settings *settings, const char *path, const char *dir, const struct auth_config *auth,
                         struct errmsg *errmsg)
{
    int rc = settings_read(settings, path, NULL, errmsg);
    if (rc < 0)
        return rc;
    if (settings->etcd_count)
        return errmsg_set(errmsg, -ENOTSUP,
                          "%s names etcd, which a sentinel inside a node cannot use: run kvsentinel with it", path);
    if (!settings->dir[0] && dir[0])
        snprintf(settings->dir, sizeof settings->dir, "%.4000s/sentinel", dir);
    if (!settings->auth.password[0] || strcmp(settings->auth.password, auth->password) == 0) {
        memcpy(settings->auth.password, auth->password, sizeof auth->password);
        settings->auth.passwords = auth->passwords;
    }
    if (!settings->auth.users_path[0])
        memcpy(settings->auth.users_path, auth->users_path, sizeof auth->users_path);
    settings->auth.saved_users = auth->saved_users;
    if (!settings->auth.tls.first_set)
        settings->auth.tls = auth->tls;
    return 0;
}

static void on_summary_due(uv_timer_t *timer)
{
    struct embedded_sentinel *embedded = timer->data;
    struct summary summary;
    sentinel_refresh_users(embedded->sentinel);
    sentinel_summarize(embedded->sentinel, &summary);
    pthread_mutex_lock(&embedded->lock);
    embedded->summary = summary;
    pthread_mutex_unlock(&embedded->lock);
    bool is_starting = ++embedded->summary_count < STARTUP_SUMMARIES_MAX && !(summary.can_vote && summary.shard_count);
    uv_timer_start(timer, on_summary_due, is_starting ? SUMMARY_STARTUP_PERIOD_MS : SUMMARY_PERIOD_MS, 0);
}

void embedded_sentinel_summarize(struct embedded_sentinel *embedded, struct summary *ret_summary)
{
    pthread_mutex_lock(&embedded->lock);
    *ret_summary = embedded->summary;
    pthread_mutex_unlock(&embedded->lock);
}

static void stop(struct embedded_sentinel *embedded)
{
    if (embedded->sentinel)
        sentinel_free(embedded->sentinel);
    uv_close((uv_handle_t *)&embedded->summary_timer, NULL);
    uv_close((uv_handle_t *)&embedded->wakeup, NULL);
}

static void on_wakeup(uv_async_t *wakeup)
{
    struct embedded_sentinel *embedded = wakeup->data;
    pthread_mutex_lock(&embedded->lock);
    bool must_stop = embedded->must_stop;
    embedded->settings.discovered_down_after_ms = embedded->down_after_ms;
    pthread_mutex_unlock(&embedded->lock);
    if (must_stop)
        stop(embedded);
    else
        sentinel_refresh_down_after(embedded->sentinel);
}

void embedded_sentinel_set_down_after(struct embedded_sentinel *embedded, uint32_t down_after_ms)
{
    pthread_mutex_lock(&embedded->lock);
    embedded->down_after_ms = down_after_ms;
    pthread_mutex_unlock(&embedded->lock);
    uv_async_send(&embedded->wakeup);
}

static void run(void *user)
{
    struct embedded_sentinel *embedded = user;
    uv_run(&embedded->loop, UV_RUN_DEFAULT);
    uv_loop_close(&embedded->loop);
}

/* Closes the loop on failure. */
static int start(struct embedded_sentinel *embedded, struct errmsg *errmsg)
{
    int rc = uv_async_init(&embedded->loop, &embedded->wakeup, on_wakeup);
    if (rc < 0) {
        uv_loop_close(&embedded->loop);
        return rc;
    }
    uv_timer_init(&embedded->loop, &embedded->summary_timer);
    embedded->wakeup.data = embedded->summary_timer.data = embedded;
    embedded->lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    (void)host_boot_id(); /* the first call is not thread-safe */
    rc = sentinel_new(&embedded->loop, &embedded->settings, paxos_uv_registers_new, &embedded->sentinel, errmsg);
    if (rc == 0) {
        struct bytes addresses = sentinel_addresses(embedded->sentinel);
        log_info("the sentinel listens on%.*s", (int)addresses.len, addresses.data);
        errmsg->text[0] = '\0';
        uv_timer_start(&embedded->summary_timer, on_summary_due, 0, 0);
        rc = uv_thread_create(&embedded->thread, run, embedded);
    }
    if (rc < 0) {
        stop(embedded);
        run(embedded);
    }
    return rc;
}

int embedded_sentinel_start(const struct settings *settings, struct embedded_sentinel **ret_embedded,
                            struct errmsg *errmsg)
{
    struct embedded_sentinel *embedded = calloc(1, sizeof *embedded);
    errmsg->text[0] = '\0';
    int rc = embedded ? settings_check(settings, errmsg) : -ENOMEM;
    if (rc == 0)
        embedded->settings = *settings;
    if (rc == 0)
        rc = uv_loop_init(&embedded->loop);
    if (rc == 0)
        rc = start(embedded, errmsg);
    if (rc < 0 && !errmsg->text[0])
        errmsg_set(errmsg, rc, "the sentinel cannot start: %s", error_text(rc));
    if (rc < 0)
        free(embedded);
    else
        *ret_embedded = embedded;
    return rc;
}

int embedded_sentinel_new(const char *path, const char *dir, const struct auth_config *auth,
                          struct embedded_sentinel **ret_embedded, struct errmsg *errmsg)
{
    struct settings *settings = malloc(sizeof *settings);
    errmsg_set(errmsg, -ENOMEM, "the sentinel cannot start: %s", error_text(-ENOMEM));
    int rc = settings ? read_settings(settings, path, dir, auth, errmsg) : -ENOMEM;
    if (rc == 0)
        rc = embedded_sentinel_start(settings, ret_embedded, errmsg);
    free(settings);
    return rc;
}

int embedded_sentinel_check(const char *path, const char *dir, const struct auth_config *auth, struct errmsg *errmsg)
{
    struct settings *settings = malloc(sizeof *settings);
    int rc = settings ? read_settings(settings, path, dir, auth, errmsg) : errmsg_set(errmsg, -ENOMEM, "out of memory");
    if (rc == 0)
        rc = settings_check(settings, errmsg);
    if (rc == 0)
        rc = settings_check_files(settings, errmsg);
    free(settings);
    return rc;
}

int embedded_sentinel_find_dir(const char *path, const char *dir, const struct auth_config *auth, char *ret_dir,
                               size_t size, struct errmsg *errmsg)
{
    struct settings *settings = malloc(sizeof *settings);
    if (!settings)
        return errmsg_set(errmsg, -ENOMEM, "out of memory");
    int rc = read_settings(settings, path, dir, auth, errmsg);
    if (rc == 0)
        snprintf(ret_dir, size, "%s", settings->dir);
    free(settings);
    return rc;
}

void embedded_sentinel_free(struct embedded_sentinel *embedded)
{
    if (!embedded)
        return;
    pthread_mutex_lock(&embedded->lock);
    embedded->must_stop = true;
    uv_async_send(&embedded->wakeup); /* under the lock, or an earlier wakeup could close the handle first */
    pthread_mutex_unlock(&embedded->lock);
    uv_thread_join(&embedded->thread);
    free(embedded);
}
