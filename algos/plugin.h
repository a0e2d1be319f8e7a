/* plugin.h - the algorithms, methods and wire formats that this process has loaded from a user's files.
 *
 * A plug-in is called STEM@HASH, after its file and its contents. Specs, checkpoints and results hold only this name,
 * so whatever compares specs also compares plug-ins. Looking a name up never loads anything: comm/plugins/ loads the
 * files that the user names. Entries live until the process ends. All functions are thread-safe. */
#ifndef CHORALE_ALGOS_PLUGIN_H
#define CHORALE_ALGOS_PLUGIN_H

#include "algos/codec.h"
#include "algos/method.h"

constexpr int PLUGIN_STEM_MOST = 20;
constexpr int PLUGIN_HASH_DIGITS = 8;
constexpr int PLUGIN_NAME_BYTES = PLUGIN_STEM_MOST + 1 + PLUGIN_HASH_DIGITS + 1;

enum plugin_kind { PLUGIN_ALGORITHM, PLUGIN_METHOD, PLUGIN_CODEC };

struct plugin {
    char name[PLUGIN_NAME_BYTES];
    enum plugin_kind kind;
    /* The entry of its kind is a copy of the file's struct, with this name and with chorale's checks. */
    struct algorithm algorithm;
    struct method method;
    struct codec codec;

    /* The remaining fields are for wire formats. */

    /* Try a format whose options are set, and measure its rounding. Returns STATUS_FORMAT for a fault. */
    enum status (*examine)(struct wire_format *format);
    /* Its measured times, as multiples of those of a bundled format of the same kind. */
    const struct codec *reference;
    double encode_ratio, decode_ratio;
    _Atomic bool has_overrun; /* encode() has written too many bytes, so all decoding fails. */

    struct plugin *next;
};

/* The caller allocates the plug-in, and never frees it. */
void plugin_add(struct plugin *plugin);
/* Return the latest plug-in, or NULL. `next` leads to the earlier ones. */
struct plugin *plugin_latest(void);
struct plugin *plugin_find(const char *name); /* NULL if it is not loaded */

/* True if the `length` bytes at `word` have the form STEM@HASH, or end in .c or .so. */
bool plugin_is_name(const char *word, size_t length);
bool plugin_is_path(const char *word, size_t length);
/* Return STATUS_USAGE if a name that no lookup has found is that of a plug-in or of its file. */
enum status plugin_check_unknown(const char *name);

/* Plug-ins call a module's copy of this code, which must use the main program's list, as in status_share(). */
typedef struct plugin *_Atomic plugin_list;
plugin_list *plugin_own_list(void);
void plugin_share(plugin_list *list);

#endif
