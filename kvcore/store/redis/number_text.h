/* The two ways in which Valkey writes a script's number as text. Internal to the store. */
#ifndef KV_STORE_REDIS_NUMBER_TEXT_H
#define KV_STORE_REDIS_NUMBER_TEXT_H

struct number_text {
    char text[48];
};

/* As Lua 5.1 converts a number to a string: rounded to 14 digits. */
struct number_text number_text_rounded(double number);
/* As the argument of a command: with enough digits to restore the number. */
struct number_text number_text_exact(double number);

#endif
