/* config_text.h prepares the text, and libconfuse splits it into words and values. The line of each value is noted
 * meanwhile, since libconfuse keeps none. */
#include "kvcore/config/config_words.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/config/config_text.h"
#include "kvcore/config/credential.h"
#include "kvcore/config/home.h"

#include <confuse.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct value_line {
    const cfg_opt_t *opt;
    unsigned index;
    int line;
};

/* What libconfuse reports while it reads. Global, since its callbacks carry no context of ours. */
static struct {
    char error[ERROR_TEXT_BYTES]; /* the first error, which says what is wrong; later ones follow from it */
    int error_line;
    struct buf lines; /* of struct value_line */
} told;

static void on_parse_error(cfg_t *cfg, const char *format, va_list args)
{
    if (told.error[0])
        return;
    vsnprintf(told.error, sizeof told.error, format, args);
    told.error_line = cfg->line;
}

/* Called behind each value, and at the end of a list or section. */
static int on_value(cfg_t *cfg, cfg_opt_t *opt)
{
    struct value_line value = {opt, cfg_opt_size(opt) - 1, cfg->line};
    if (buf_append(&told.lines, &value, sizeof value) == 0)
        return 0;
    cfg_error(cfg, "out of memory");
    return -1;
}

static int line_of(const cfg_opt_t *opt, unsigned index)
{
    struct value_line value;
    for (size_t end = told.lines.len; end > 0; end -= sizeof value) {
        memcpy(&value, told.lines.data + end - sizeof value, sizeof value);
        if (value.opt == opt && value.index == index)
            return value.line;
    }
    return 0;
}

/* One file on its way to the daemon. */
struct reading {
    const struct config_syntax *syntax;
    void *context;
    int line; /* of the value that was taken last */
    struct errmsg cause;
};

static int take(struct reading *reading, cfg_opt_t *opt, unsigned index, const char *text)
{
    reading->line = line_of(opt, index);
    return reading->syntax->take(reading->context, cfg_opt_name(opt), text, &reading->cause);
}

static int take_values(struct reading *reading, cfg_t *cfg, bool in_section)
{
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < reading->syntax->word_count; i++) {
        const struct config_word *word = &reading->syntax->words[i];
        cfg_opt_t *opt = word->in_section == in_section ? cfg_getopt(cfg, word->word) : NULL;
        for (unsigned n = 0; rc == 0 && opt && n < cfg_opt_size(opt); n++)
            rc = take(reading, opt, n, cfg_opt_getnstr(opt, n));
    }
    return rc;
}

static int take_all(struct reading *reading, cfg_t *cfg)
{
    int rc = take_values(reading, cfg, false);
    cfg_opt_t *opt = reading->syntax->section ? cfg_getopt(cfg, reading->syntax->section) : NULL;
    for (unsigned n = 0; rc == 0 && opt && n < cfg_opt_size(opt); n++) {
        cfg_t *section = cfg_opt_getnsec(opt, n);
        rc = take(reading, opt, n, cfg_title(section));
        if (rc == 0)
            rc = take_values(reading, section, true);
    }
    return rc;
}

/* The hint for the word that libconfuse's error quotes; NULL: there is none. */
static const char *hint_for(const struct config_hint *hint, const char *error)
{
    const char *word = strchr(error, '\'');
    size_t len = word ? strcspn(++word, "'") : 0;
    for (; word && hint && hint->word; hint++)
        if (strlen(hint->word) == len && strncmp(hint->word, word, len) == 0)
            return hint->text;
    return NULL;
}

static int parse_text(struct reading *reading, cfg_t *cfg, const char *text, const char *path, struct errmsg *errmsg)
{
    const struct config_syntax *syntax = reading->syntax;
    char *plain;
    const char *fault;
    int line = 0, rc = config_text_plain(text, syntax->section, &plain, &line, &fault);
    if (rc == -EINVAL)
        errmsg_set(errmsg, rc, "%s:%d: %s; docs: %s", path, line, fault, syntax->manual);
    if (rc < 0)
        return rc;
    cfg_set_error_function(cfg, on_parse_error);
    bool parsed = cfg_parse_buf(cfg, plain) == CFG_SUCCESS;
    free(plain);
    if (!parsed) {
        const char *hint = hint_for(syntax->hints, told.error);
        return errmsg_set(errmsg, -EINVAL, "%s:%d: %s%s%s; docs: %s", path, told.error_line, told.error,
                          hint ? ": " : "", hint ? hint : "", syntax->manual);
    }
    rc = take_all(reading, cfg);
    return rc < 0 ? errmsg_set(errmsg, rc, "%s:%d: %s", path, reading->line, reading->cause.text) : rc;
}

/* Describes the words of the file's top, or of a section, to libconfuse. Returns how many there are. */
static size_t describe(const struct config_syntax *syntax, bool in_section, cfg_opt_t *ret_opts)
{
    size_t count = 0;
    for (const struct config_word *word = syntax->words; word < syntax->words + syntax->word_count; word++) {
        if (word->in_section != in_section)
            continue;
        ret_opts[count] = word->is_list ? (cfg_opt_t)CFG_STR_LIST(word->word, NULL, CFGF_NODEFAULT)
                                        : (cfg_opt_t)CFG_STR(word->word, NULL, CFGF_NODEFAULT);
        ret_opts[count++].validcb = on_value;
    }
    return count;
}

int config_words_read(const struct config_syntax *syntax, const char *path, void *context, struct errmsg *errmsg)
{
    cfg_opt_t top[CONFIG_WORDS_MAX + 2] = {CFG_END()}, inner[CONFIG_WORDS_MAX + 1] = {CFG_END()};
    char *text, passed[PATH_MAX];
    size_t count = describe(syntax, false, top);
    describe(syntax, true, inner);
    if (syntax->section) {
        top[count] = (cfg_opt_t)CFG_SEC(syntax->section, inner, CFGF_MULTI | CFGF_TITLE | CFGF_NO_TITLE_DUPES);
        top[count].validcb = on_value;
    }
    int rc = config_text_read(credential_path(path, passed), &text, errmsg);
    if (rc < 0)
        return rc;
    struct reading reading = {.syntax = syntax, .context = context};
    memset(&told, 0, sizeof told);
    cfg_t *cfg = cfg_init(top, CFGF_NONE);
    rc = cfg ? parse_text(&reading, cfg, text, path, errmsg) : -ENOMEM;
    if (rc == -ENOMEM)
        errmsg_set(errmsg, rc, "cannot read the configuration file '%s': out of memory", path);
    if (cfg)
        cfg_free(cfg);
    buf_close(&told.lines);
    free(text);
    return rc;
}

int config_words_text(char *into, size_t into_bytes, const char *what, const char *text, struct errmsg *errmsg)
{
    size_t len = strlen(text);
    if (len >= into_bytes)
        return errmsg_set(errmsg, -EINVAL, "%s is longer than %zu bytes", what, into_bytes - 1);
    memcpy(into, text, len + 1);
    return 0;
}

int config_words_path(char *into, size_t into_bytes, const char *what, const char *text, struct errmsg *errmsg)
{
    if (!text[0])
        return errmsg_set(errmsg, -EINVAL, "%s takes a path, and is empty", what);
    int rc = home_check(text, errmsg);
    return rc < 0 ? rc : config_words_text(into, into_bytes, what, text, errmsg);
}

int config_words_log_level(enum log_level *into, const char *text, struct errmsg *errmsg)
{
    static const char *const names[] = {"error", "warning", "info", "debug"};
    for (int level = 0; level < 4; level++)
        if (strcmp(text, names[level]) == 0) {
            *into = (enum log_level)level;
            return 0;
        }
    return errmsg_set(errmsg, -EINVAL, "log-level takes error, warning, info or debug, not '%s'", text);
}
