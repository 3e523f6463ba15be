/* Tests that kv setup reads and edits a configuration file as kvcored reads it. */
#include "kvcore/config/config_text.h"
#include "kvcore/kvcored/config.h"

#include <setjmp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

/* Each text gives `members` the value a:1,b:2. */
static const char *const spellings[] = {
    "members = \"a:1,b:2\"\n",
    "\tmembers = \"a:1,b:2\"\n",
    "members=a:1,b:2",
    "members = 'a:1, b:2' # two\n",
    "members = \"{a:1, b:2}\"\n",
    "\"members\" = a:1 , b:2\n",
    "\xef\xbb\xbfmembers = a:1,b:2\r\ndir = /d\r\n",
    "# old\rmembers = a:1,b:2\rdir = /d\r",
    "members =\n  a:1, # first\n  b:2\ndir = /d\n",
    "members = a:1, b:2,\ndir = /d\n",
    "members = {\n  \"a:1\", // first\n  b:2,\n}\n",
    "members = \"a:1,\\\nb:\\x32\"\n",
    "members = ${KVFS_TEST_UNSET:-a:1},b:2\n",
    "dir = /d members = a:1,b:2 lease = 5s\n",
    "save =\nmembers = a:1,b:2\n",
    "members = x:1,y:2\nmembers = a:1,b:2\n",
    "members = x:1\nmembers = a:1\ndir = /d\nmembers += b:2\n",
    "+members = a:1,b:2\n",
    "/* one */ members /* two */ = a:1,b:2\n/*\nmembers = \"x:1,y:2\"\n*/\n",
    "members = a:1,b:2\npassword = '\nmembers = \"x:1,y:2\"'\n",
};

/* Frees `text`. */
static void assert_text(char *text, const char *expected)
{
    assert_non_null(text);
    assert_string_equal(text, expected);
    free(text);
}

static void assert_members(const char *text, const char *expected)
{
    static struct config config;
    struct errmsg errmsg = {0};
    char path[] = "/tmp/kvfs-test-config-XXXXXX";
    int fd = mkstemp(path);
    assert_int_equal(write(fd, text, strlen(text)), strlen(text));
    close(fd);

    config_init(&config);
    int rc = config_file_read(&config_schema, path, &config, NULL, &errmsg);
    unlink(path);
    if (rc < 0)
        fail_msg("%s in:\n%s", errmsg.text, text);

    assert_string_equal(config.members, expected);
    assert_text(config_text_get(text, "members"), expected);
}

static void every_spelling_is_read_as_kvcored_reads_it(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof spellings / sizeof spellings[0]; i++)
        assert_members(spellings[i], "a:1,b:2");

    assert_members("", "");
    assert_members("/*\nmembers = \"a:1,b:2\"\n*/ // members = a:1,b:2\n", "");
}

static void every_spelling_is_replaced(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof spellings / sizeof spellings[0]; i++) {
        char *text = config_text_set(spellings[i], "members", "c:3,d:4");
        assert_members(text, "c:3,d:4");
        free(text);
    }
}

static void an_edit_keeps_the_other_text(void **state)
{
    (void)state;
    assert_text(config_text_set("# a\n\tx={1,\n2} # b\r\ny = 3", "x", "4"), "# a\n\tx = \"4\" # b\r\ny = 3");
    assert_text(config_text_set("x = 1 # a\ny = 3", "x", "4"), "x = \"4\" # a\ny = 3");
    assert_text(config_text_set("x = 1,\n# a\ny = 3", "x", "4"), "x = \"4\"\n# a\ny = 3");
    assert_text(config_text_set("# x = 1", "x", "4"), "# x = 1\nx = \"4\"\n");
    assert_text(config_text_set("", "x", "4"), "x = \"4\"\n");

    assert_text(config_text_remove("x = 1\r\nx = 2\ny = 1 x='1' # a\nx=1", "x", "1"), "x = 2\ny = 1  # a\n");
}

static void a_section_has_its_own_settings(void **state)
{
    (void)state;
    const char *text = "x = 1\nmonitor m { x = 2}\nmonitor n {\n}\ny = 3\n";
    assert_text(config_text_get(text, "x"), "1");
    assert_text(config_text_get(text, "y"), "3");
    assert_text(config_text_list(text), "x=1\nmonitor m {\nx=2\nmonitor n {\ny=3\n");
}

static void a_syntax_error_hides_only_its_line(void **state)
{
    (void)state;
    assert_text(config_text_list("port 1\nx = \"2\n}\ny = {3\nz = 4\nw"), "port 1\nx = \"2\n}\ny = {3\nz=4\nw\n");
    assert_text(config_text_list("# a\n// b\n/* c\nd */\r\n"), "");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_spelling_is_read_as_kvcored_reads_it),
        cmocka_unit_test(every_spelling_is_replaced),
        cmocka_unit_test(an_edit_keeps_the_other_text),
        cmocka_unit_test(a_section_has_its_own_settings),
        cmocka_unit_test(a_syntax_error_hides_only_its_line),
    };
    return cmocka_run_group_tests_name("config_text", tests, NULL, NULL);
}
