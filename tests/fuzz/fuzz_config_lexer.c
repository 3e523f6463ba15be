/* Fuzzes the lexer of configuration files. Each token must consume input and have the right line number, each error
 * must have a message, and any text must survive being quoted as a value.
 */
#include "kvcore/base/check.h"
#include "kvcore/config/config_lexer.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static int open_text(struct config_lexer *lexer, struct bytes text)
{
    char path[32];
    int fd = memfd_create("config", 0);
    CHECK(fd >= 0 && write(fd, text.data, text.len) == (ssize_t)text.len);
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int rc = config_lexer_open(lexer, path, NULL);
    close(fd);
    if (rc == 0) { /* without spare capacity, the sanitizer detects a read beyond the NUL */
        lexer->text.capacity = lexer->text.len;
        lexer->text.data = realloc(lexer->text.data, lexer->text.len);
        CHECK(lexer->text.data);
        config_lexer_rewind(lexer);
    }
    return rc;
}

static bool accept_punctuation(struct config_lexer *lexer)
{
    static const char *const marks[] = {"=", "+=", "{", "}", ","};
    for (size_t i = 0; i < sizeof marks / sizeof *marks; i++)
        if (config_lexer_accept(lexer, marks[i]))
            return true;
    return false;
}

static void read_tokens(struct config_lexer *lexer, enum config_position position)
{
    const char *counted = lexer->text.data;
    int line = 1;
    config_lexer_rewind(lexer);
    for (int rc = 0; rc == 0 && config_lexer_next_statement(lexer);) {
        struct errmsg errmsg = {0};
        bool is_value = false;
        while (accept_punctuation(lexer))
            is_value = !config_lexer_value_is_omitted(lexer, "monitor");
        rc = is_value ? config_lexer_read_value(lexer, position, &errmsg) : config_lexer_read_name(lexer, &errmsg);
        CHECK(rc == 0 || (rc == -EINVAL && errmsg.text[0]));
        CHECK(rc < 0 || (lexer->next > lexer->start && lexer->token.data[lexer->token.len - 1] == '\0'));
        CHECK(counted <= lexer->start && lexer->next < lexer->text.data + lexer->text.len);
        while (counted < lexer->start)
            line += *counted++ == '\n';
        CHECK(lexer->line == line);
    }
}

static void round_trip(struct bytes value, char quote)
{
    struct config_lexer lexer;
    struct buf text = {0};
    CHECK(buf_append(&text, &quote, 1) == 0);
    for (size_t i = 0; i < value.len; i++) {
        char byte = value.data[i];
        if (byte == '\0' || byte == '\r')
            CHECK(buf_printf(&text, "\\x%02x", byte) == 0);
        else if (byte == quote || byte == '\\' || (byte == '$' && quote == '"'))
            CHECK(buf_printf(&text, "\\%c", byte) == 0);
        else
            CHECK(buf_append(&text, &byte, 1) == 0);
    }
    CHECK(buf_append(&text, &quote, 1) == 0 && open_text(&lexer, buf_bytes(&text)) == 0);
    CHECK(config_lexer_read_value(&lexer, CONFIG_AT_TOP, NULL) == 0 && !config_lexer_next_statement(&lexer));
    CHECK(bytes_equal(bytes_make(lexer.token.data, lexer.token.len - 1), value));
    config_lexer_close(&lexer);
    buf_close(&text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static char *variables[] = {"SET=a \"b\"", NULL};
    char **saved = environ;
    struct config_lexer lexer;
    struct bytes input = bytes_make(data, size);
    round_trip(input, '"');
    int rc = open_text(&lexer, input);
    CHECK(rc == 0 || rc == -EILSEQ);
    if (rc < 0)
        return 0;
    if (!memchr(data, '\r', size)) /* single quotes have no escape for it */
        round_trip(input, '\'');
    environ = variables;
    for (enum config_position position = CONFIG_AT_TOP; position <= CONFIG_IN_TITLE; position++)
        read_tokens(&lexer, position);
    environ = saved;
    config_lexer_close(&lexer);
    return 0;
}
