/* write_layers.c - writes the layers of the bundled profiles again, from the models that they name.
 *
 *     write_layers PROFILE...
 *
 * Everything from a file's first layer line onward is replaced. The suite nn.bundled_profiles fails if that would
 * change a file. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/formats/profile.h"
#include "nn/layer_work.h"

constexpr size_t FILE_MOST = (size_t)1 << 20;

/* `text` is the profile without its layers. */
static enum status add_layers(const char *path, struct text *text)
{
    struct profile profile;
    struct model *model = nullptr;
    TRY(text_check(text));
    TRY(profile_parse(text_string(text), path, &profile));
    const enum status status = model_create(profile.model, profile.classes, profile.image_size, &model);
    if (status >= 0)
        layer_work_lines(model, text);
    model_destroy(model);
    profile_release(&profile);
    return status < 0 ? status : text_check(text);
}

static enum status rewrite(const char *path)
{
    char *old;
    size_t length;
    struct text text = {};
    enum status status;
    TRY(file_read(path, FILE_MOST, &old, &length));
    const char *before_layers = strstr(old, "\nlayer ");
    text_add_bytes(&text, old, before_layers != nullptr ? (size_t)(before_layers + 1 - old) : length);
    TRY_TO(done, add_layers(path, &text));
    status = file_write_atomic(path, text.data, text.length);
done:
    text_release(&text);
    free(old);
    return status;
}

int main(int argc, char **argv)
{
    if (argc < 2 || argv[1][0] == '-') {
        (void)fprintf(stderr, "usage: write_layers PROFILE...\n");
        return 2;
    }
    for (int i = 1; i < argc; i++) {
        if (rewrite(argv[i]) < 0) {
            (void)fprintf(stderr, "write_layers: %s\n", status_message());
            return 1;
        }
    }
    return 0;
}
