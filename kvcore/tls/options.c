#include "kvcore/tls/options.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"

enum { FIRST_KEY = 4096 };

static error_t parse_option(int key, char *arg, struct argp_state *state)
{
    struct errmsg errmsg;
    if (key < FIRST_KEY || key >= FIRST_KEY + TLS_OPTIONS_MAX)
        return ARGP_ERR_UNKNOWN;
    if (state->input && tls_settings_set(state->input, &tls_words[key - FIRST_KEY], arg, &errmsg) < 0)
        argp_failure(state, 2, 0, "%s", errmsg.text);
    return 0;
}

const struct argp_child *tls_options_init(struct tls_options *options, enum tls_scope scope)
{
    *options = (struct tls_options){.argp = {.options = options->options, .parser = parse_option},
                                    .children = {{.argp = &options->argp, .header = "TLS:"}}};
    for (int i = 0; tls_words[i].word && tls_words[i].scope <= scope; i++) {
        CHECK(i < TLS_OPTIONS_MAX - 1);
        options->options[i] = (struct argp_option){
            .name = tls_words[i].word, .key = FIRST_KEY + i, .arg = tls_words[i].value, .doc = tls_words[i].help};
    }
    return options->children;
}
