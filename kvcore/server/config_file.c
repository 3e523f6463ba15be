/* Reads the configuration file: libconfuse splits it into words and values, and config.c takes those. */
#include "kvcore/base/check.h"
#include "kvcore/base/config_text.h"
#include "kvcore/base/credential.h"
#include "kvcore/base/error.h"
#include "kvcore/server/config.h"

#include <confuse.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { SETTINGS_MAX = 64 };

/* What libconfuse reports while it reads. Global, since its callbacks carry no context of ours. */
static struct {
    char error[ERROR_TEXT_BYTES]; /* the first error, which says what is wrong; later ones follow from it */
    int error_line;
    int line[SETTINGS_MAX];      /* the line of each setting's value */
    int listen_line[LISTEN_MAX]; /* the line of each address */
} told;

static void on_parse_error(cfg_t *cfg, const char *format, va_list args)
{
    if (told.error[0])
        return;
    vsnprintf(told.error, sizeof told.error, format, args);
    told.error_line = cfg->line;
}

static int on_value(cfg_t *cfg, cfg_opt_t *opt)
{
    for (size_t i = 0; config_settings[i].word; i++)
        if (strcmp(cfg_opt_name(opt), config_settings[i].word) == 0)
            told.line[i] = cfg->line;
    return 0;
}

/* Also called at the end of the list; lines that are known by then stay as they are. */
static int on_listen(cfg_t *cfg, cfg_opt_t *opt)
{
    unsigned count = cfg_opt_size(opt);
    if (count > 0 && count <= LISTEN_MAX)
        told.listen_line[count - 1] = cfg->line;
    return 0;
}

static bool is_listen(const struct config_setting *setting) { return strcmp(setting->word, "listen") == 0; }

/* Takes the values that were read, up to the first that is wrong; ret_line is the line of that one. */
static int take_values(struct config *config, cfg_t *cfg, int *ret_line, char *why, size_t why_bytes)
{
    int rc = 0;
    for (size_t i = 0; rc == 0 && config_settings[i].word; i++) {
        const struct config_setting *setting = &config_settings[i];
        for (unsigned n = 0; rc == 0 && n < cfg_size(cfg, setting->word); n++) {
            *ret_line = is_listen(setting) ? told.listen_line[n < LISTEN_MAX ? n : LISTEN_MAX - 1] : told.line[i];
            rc = setting->set(config, cfg_getnstr(cfg, setting->word, n), why, why_bytes);
        }
    }
    return rc;
}

static int parse_text(struct config *config, cfg_t *cfg, const char *text, const char *path, char *why,
                      size_t why_bytes)
{
    char reason[ERROR_TEXT_BYTES] = "", *plain;
    const char *fault;
    int line = 0, rc = config_text_plain(text, &plain, &line, &fault);
    if (rc == -EINVAL)
        snprintf(why, why_bytes, "%s:%d: %s; docs: kvcored.conf(5)", path, line, fault);
    if (rc < 0)
        return rc;
    memset(&told, 0, sizeof told);
    cfg_set_error_function(cfg, on_parse_error);
    for (const struct config_setting *setting = config_settings; setting->word; setting++)
        cfg_set_validate_func(cfg, setting->word, is_listen(setting) ? on_listen : on_value);
    bool parsed = cfg_parse_buf(cfg, plain) == CFG_SUCCESS;
    free(plain);
    if (!parsed) {
        snprintf(why, why_bytes, "%s:%d: %s; docs: kvcored.conf(5)", path, told.error_line, told.error);
        return -EINVAL;
    }
    rc = take_values(config, cfg, &line, reason, sizeof reason);
    if (rc < 0)
        snprintf(why, why_bytes, "%s:%d: %s", path, line, reason);
    return rc;
}

int config_read(struct config *config, const char *path, char *why, size_t why_bytes)
{
    cfg_opt_t words[SETTINGS_MAX + 1];
    size_t count = 0;
    char *text, passed[PATH_MAX];
    for (const struct config_setting *setting = config_settings; setting->word; setting++) {
        CHECK(count < SETTINGS_MAX);
        words[count++] = is_listen(setting) ? (cfg_opt_t)CFG_STR_LIST(setting->word, NULL, CFGF_NODEFAULT)
                                            : (cfg_opt_t)CFG_STR(setting->word, NULL, CFGF_NODEFAULT);
    }
    words[count] = (cfg_opt_t)CFG_END();
    int rc = config_text_read(credential_path(path, passed), &text, why, why_bytes);
    if (rc < 0)
        return rc;
    cfg_t *cfg = cfg_init(words, CFGF_NONE);
    rc = cfg ? parse_text(config, cfg, text, path, why, why_bytes) : -ENOMEM;
    if (cfg)
        cfg_free(cfg);
    free(text);
    return rc;
}
