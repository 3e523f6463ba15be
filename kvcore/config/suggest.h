/* Completes the error message for an unknown name with the nearest valid one. */
#ifndef KV_CONFIG_SUGGEST_H
#define KV_CONFIG_SUGGEST_H

#include "kvcore/config/setting.h"
#include "kvcore/text/nearest.h"

/* Calls nearest_consider for each setting of the table. */
void suggest_consider_table(struct nearest *nearest, const struct setting_table *table);

/* Sets the message for an unknown setting, and returns -EINVAL. */
int suggest_fail_unknown(const struct setting_table *table, const char *name, struct errmsg *errmsg);

#endif
