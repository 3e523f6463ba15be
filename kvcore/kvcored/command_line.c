#include "kvcore/kvcored/command_line.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/version.h"
#include "kvcore/tls/options.h"

#include <argp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

const char *argp_program_version = "kvcored " KVFS_VERSION;

/* argp's key of a setting without a letter: FIRST_KEY and its place in the table. */
enum { FIRST_KEY = 256, OPTIONS_MAX = 64 };

struct command_line {
    struct config *config;
    bool reading_file; /* the first pass, in which only --config counts */
    bool listen_given;
};

static int key_of(const struct config_setting *setting)
{
    return setting->letter ? setting->letter : FIRST_KEY + (int)(setting - config_settings);
}

/* NULL: this key belongs to no setting. */
static const struct config_setting *find_setting(int key)
{
    const struct config_setting *setting = config_settings;
    while (setting->word && key_of(setting) != key)
        setting++;
    return setting->word ? setting : NULL;
}

static int take_setting(const struct config_setting *setting, const char *text, struct command_line *line,
                        struct errmsg *errmsg)
{
    if (setting->letter == 'l') { /* the first address replaces those in the file */
        line->config->listen_count = line->listen_given ? line->config->listen_count : 0;
        line->listen_given = true;
    }
    return setting->set(line->config, text, errmsg);
}

static error_t parse_option(int key, char *arg, struct argp_state *state)
{
    struct command_line *line = state->input;
    const struct config_setting *setting = find_setting(key);
    struct errmsg errmsg;
    int rc = 0;
    if (key == ARGP_KEY_ARG) {
        argp_error(state, "unexpected argument '%s'", arg);
        return ARGP_ERR_UNKNOWN;
    }
    if (key == ARGP_KEY_INIT)
        state->child_inputs[0] = line->reading_file ? NULL : &line->config->auth.tls;
    if (key == 'h')
        argp_state_help(state, stdout, ARGP_HELP_STD_HELP); /* and exits */
    if (key != 'c' && !setting)
        return ARGP_ERR_UNKNOWN;
    if (line->reading_file && key == 'c')
        rc = config_read(line->config, arg, &errmsg);
    else if (!line->reading_file && setting)
        rc = take_setting(setting, arg, line, &errmsg);
    if (rc < 0) {
        fprintf(stderr, "kvcored: %s\n", errmsg.text);
        exit(key == 'c' || strcmp(setting->word, "password-file") == 0 ? 1 : 2);
    }
    return 0;
}

static void make_options(struct argp_option *options)
{
    size_t count = 0;
    options[count++] = (struct argp_option){
        .name = "config", .key = 'c', .arg = "FILE", .doc = "read FILE first; what the command line says wins"};
    for (const struct config_setting *setting = config_settings; setting->word; setting++) {
        CHECK(count < OPTIONS_MAX - 2);
        if (setting->value)
            options[count++] = (struct argp_option){
                .name = setting->word, .key = key_of(setting), .arg = setting->value, .doc = setting->help};
    }
    options[count++] = (struct argp_option){.key = 'h', .flags = OPTION_HIDDEN};
    options[count] = (struct argp_option){0};
}

void command_line_read(int argc, char **argv, struct config *config)
{
    struct argp_option options[OPTIONS_MAX];
    struct tls_options tls;
    const struct argp argp = {.options = options,
                              .children = tls_options_init(&tls, TLS_FOR_MEMBERS),
                              .parser = parse_option,
                              .doc = "A kvfs store node: keeps keys in memory and serves them by MessagePack-RPC.\v"
                                     "It stays in the foreground and stops on SIGTERM. See kvcored(8)."};
    struct command_line line = {.config = config, .reading_file = true};
    argp_err_exit_status = 2;
    make_options(options);
    argp_parse(&argp, argc, argv, 0, NULL, &line);
    line.reading_file = false;
    argp_parse(&argp, argc, argv, 0, NULL, &line);
    if (config->listen_count == 0 && !config->unix_path[0])
        CHECK(config_set(config, "listen", "127.0.0.1", NULL) == 0);
}
