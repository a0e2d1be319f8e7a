/* site_name.h - tells when two names mean one site. Only files in sim/unequal/ use it.
 *
 * Letter case and the Unicode form do not count. Blanks, dashes and underscores are one kind of separator, which counts
 * only beside a digit. So "New York" is "newyork", but "us-east-1" is not "us-east1". A name that is no UTF-8 is compared
 * as bytes in the same way. The functions are thread-safe. */
#ifndef CHORALE_SIM_UNEQUAL_SITE_NAME_H
#define CHORALE_SIM_UNEQUAL_SITE_NAME_H

constexpr int SITE_KEY_BYTES = 256;

/* Write a text that is equal for all spellings of a name. A key that does not fit is cut. */
void site_key(const char *name, char key[static SITE_KEY_BYTES]);
/* True if two keys are equal but for their separators, as those of "node-1" and "node1" are. */
bool site_keys_resemble(const char *key, const char *other);
/* True if the two names have one key. */
bool site_names_are_same(const char *name, const char *other);

#endif
