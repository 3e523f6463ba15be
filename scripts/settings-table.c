/* Prints the daemons' tables of settings for scripts/settings-reference: one JSON object for each setting. */
#include "kvcore/config/setting.h"
#include "kvcore/kvcored/config.h"
#include "kvcore/proxy/settings.h"
#include "sentinel/core/settings.h"

#include <jansson.h>

static json_t *format_help(struct setting setting)
{
    char text[SETTING_HELP_BYTES];
    setting.help = setting.help ? setting.help : "";
    setting_format_help(&setting, text);
    return json_string(text);
}

/* Returns the bound as the help text of a default, which has the unit that the type needs. */
static json_t *format_bound(const struct setting *setting, uint64_t bound)
{
    return bound ? format_help((struct setting){.type = setting->type, .initial = bound}) : json_string("");
}

static void print_setting(const char *program, const struct setting *setting)
{
    json_t *choices = json_array();
    for (const char *const *choice = setting->choices; choice && *choice; choice++)
        if (**choice)
            json_array_append_new(choices, json_string(*choice));
    json_t *row = json_pack("{ss ss ss? so so so so si ss# sb sb}", "program", program, "name", setting->name,
                            "placeholder", setting_placeholder(setting), "choices", choices, "help",
                            format_help(*setting), "min", format_bound(setting, setting->min), "max",
                            format_bound(setting, setting->max), "capacity", (int)setting->capacity, "letter",
                            &setting->letter, setting->letter != 0, "is_live", setting->flags & SETTING_LIVE,
                            "is_option", !(setting->flags & (SETTING_FILE_ONLY | SETTING_POSITIONAL)));
    json_dumpf(row, stdout, 0);
    putchar('\n');
    json_decref(row);
}

static void print_table(const char *program, const struct setting_table *table)
{
    for (const struct setting *row = table->rows; row->name; row++) {
        if (row->table)
            print_table(program, row->table);
        else
            print_setting(program, row);
    }
}

int main(void)
{
    print_table("kvcored", config_schema.table);
    print_table("kvsentinel", sentinel_settings_schema.table);
    print_table("kvproxy", proxy_settings_schema.table);
    return 0;
}
