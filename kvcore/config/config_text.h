/* Reads and edits the text of a configuration file without its table of settings, for kv setup.
 *
 * The functions use the lexer of config_file.h, so they agree with a program about every file that it accepts. They
 * check no name and no value. After a syntax error they continue at the next line, because an operator must also be
 * able to reset a host whose file is broken; `--check-config` reports the error.
 *
 * Each function returns a string from malloc, or NULL if memory runs out.
 */
#ifndef KV_CONFIG_CONFIG_TEXT_H
#define KV_CONFIG_CONFIG_TEXT_H

/* Returns the value that a top-level setting has at the end of the file, or "". A list has the form "a,b". */
char *config_text_get(const char *text, const char *name);

/* Returns the text with `name = "value"` in place of the setting's last assignment, or else as a new last line. The
 * value must need no escapes. */
char *config_text_set(const char *text, const char *name, const char *value);

/* Returns the text without the top-level assignments of that value to that name. */
char *config_text_remove(const char *text, const char *name, const char *value);

/* Returns a line "name=value" for each assignment, also in sections, and a line for each other statement. The result is
 * "" for a file that has only comments. */
char *config_text_list(const char *text);

#endif
