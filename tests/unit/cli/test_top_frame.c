/* The frames of `kv top` at many terminal sizes. */
#include "kvcore/cli/top/frame.h"
#include "kvcore/cli/top/line.h"

#include <locale.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#define HOSTILE "日本語\033[2J\u202e\n日本語のとても長い名前、日本語のとても長い名前/"

/* Ten shards of which the last has a member down, three findings, and lists with wide and control characters. */
static json_t *large_status(void)
{
    static const char *const lists[] = {"clients", "prefixes", "mounts", "slowlog", "locks", "events"};
    json_t *shards = json_array(), *findings = json_array(), *rows = json_array();
    for (int i = 1; i <= 10; i++) {
        json_array_append_new(shards, json_pack("{s:o,s:s,s:[{s:o,s:s,s:s,s:f}]}", "name", json_sprintf("shard-%d", i),
                                                "state", i < 10 ? "ok" : "degraded", "members", "address",
                                                json_sprintf("192.168.100.%d:7400", i), "role", "primary", "state",
                                                i < 10 ? "serving" : "down", "requests_per_s", 1e30));
        json_array_append_new(rows, json_pack("{s:s,s:s,s:s,s:s}", "client", HOSTILE, "prefix", HOSTILE, "key", HOSTILE,
                                              "text", HOSTILE));
    }
    for (int i = 0; i < 3; i++)
        json_array_append_new(findings, json_pack("{s:s,s:b,s:o,s:s}", "level", "danger", "active", true, "text",
                                                  json_sprintf("cause-%d " HOSTILE HOSTILE, i), "remedy", "A remedy."));
    json_t *status = json_pack("{s:s,s:o,s:o}", "store", "kv://a:1", "shards", shards, "findings", findings);
    for (size_t i = 0; i < sizeof lists / sizeof lists[0]; i++)
        json_object_set(status, lists[i], rows);
    json_decref(rows);
    return status;
}

static struct buf render(const json_t *status, int width, int height)
{
    struct buf out = {0};
    frame_render(status, (struct frame_size){width, height}, false, &out);
    assert_int_equal(buf_append(&out, "", 1), 0);
    return out;
}

static void a_frame_fits_any_terminal_and_is_only_text(void **state)
{
    (void)state;
    json_t *status = large_status();
    for (int width = 1; width < 140; width += width < 16 ? 1 : 9) {
        int height = 1 + width * 7 % 70, lines = 0;
        struct buf out = render(status, width, height);
        assert_null(strchr(out.data, '\033'));
        assert_null(strstr(out.data, "\u202e"));
        for (const char *line = out.data, *end; (end = strchr(line, '\n')); line = end + 1, lines++)
            assert_in_range(line_width_of(bytes_make(line, (size_t)(end - line))), 0, width);
        assert_in_range(lines, 1, height);
        buf_close(&out);
    }
    assert_int_equal(line_width_of(bytes_of("日本語e\u0301")), 7);
    assert_int_equal(line_width_of(bytes_of("\u200f")), strlen("\\342\\200\\217"));
    json_decref(status);
}

static void a_small_terminal_shows_the_problems_first(void **state)
{
    (void)state;
    json_t *status = large_status();
    struct buf small = render(status, 80, 24), large = render(status, 160, 70);
    assert_non_null(strstr(small.data, "cause-2"));
    assert_non_null(strstr(small.data, "192.168.100.10:7400  primary  down"));
    assert_null(strstr(small.data, "shard-9"));
    assert_non_null(strstr(large.data, "shard-9"));
    assert_non_null(strstr(large.data, "LOCK"));
    buf_close(&small);
    buf_close(&large);
    json_decref(status);
}

static void a_frame_omits_the_consequences_of_a_finding(void **state)
{
    (void)state;
    json_t *status = json_pack("{s:[{s:s,s:s},{s:s,s:b,s:s,s:s}]}", "findings", "kind", "hosts-down", "text", "first",
                               "level", "danger", "active", true, "cause", "hosts-down", "text", "second");
    struct buf piped = render(status, 80, 0), terminal = render(status, 80, 24);
    assert_non_null(strstr(piped.data, "first"));
    assert_null(strstr(piped.data, "second"));
    assert_null(strstr(terminal.data, "second"));
    buf_close(&piped);
    buf_close(&terminal);
    json_decref(status);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_frame_omits_the_consequences_of_a_finding),
        cmocka_unit_test(a_frame_fits_any_terminal_and_is_only_text),
        cmocka_unit_test(a_small_terminal_shows_the_problems_first),
    };
    setlocale(LC_CTYPE, "C.UTF-8");
    return cmocka_run_group_tests(tests, NULL, NULL);
}
