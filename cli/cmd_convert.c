/* cmd_convert.c - chorale convert: writes the model of a checkpoint as a safetensors file. */
#include <stdio.h>

#include "base/file.h"
#include "cli/common/program.h"
#include "cli/train/init.h"
#include "nn/train/weights/classes.h"

static const char head[] =
    "usage: chorale convert --init=CHECKPOINT --save=FILE.safetensors [options]\n"
    "Writes the model of a checkpoint or of a run's folder for PyTorch, averaged over the workers.\n";

static const struct option options_table[] = {
    {.key = "save", .type = OPTION_STRING, .help = "safetensors file to write"},
    {.key = "data",
     .type = OPTION_STRING,
     .help = "the data set that the run used. It supplies the class names and, for a checkpoint of release 0.3.0 or "
             "earlier, the input normalisation"},
    {.key = nullptr},
};

static void note_renaming(const struct weights *weights, const struct data *data)
{
    char difference[CLASS_DIFFERENCE_BYTES], line[2 * CLASS_DIFFERENCE_BYTES];
    if (!classes_differ(weights, data, difference))
        return;
    (void)snprintf(line, sizeof line, "%s: the new file gets the names of the data", difference);
    program_note(nullptr, line);
}

static enum status describe(const char *path, struct weights *weights)
{
    struct data *data;
    TRY(data_open(&(struct data_request){.path = path, .image_size = weights->model->image_size}, &data));
    const enum status status = weights_check_classes(weights, data_classes(data));
    if (status == STATUS_OK)
        note_renaming(weights, data);
    weights_describe(weights, data);
    data_close(data);
    return status;
}

static enum status convert(const struct option_values *options, struct weights *weights)
{
    const char *save = option_text(options, "save");
    TRY(program_check_needs(options));
    TRY(weights_read(option_text(options, "init"), nullptr, option_flag(options, "ema"), weights));
    const bool is_earlier_result = weights_are_in(weights, save) && !file_is_same(save, text_string(&weights->path));
    TRY(weights_check_file(save, is_earlier_result));
    if (option_given(options, "data"))
        TRY(describe(option_text(options, "data"), weights));
    TRY(weights_write(save, weights));
    if (!weights->has_normalisation)
        program_note(nullptr,
                     "the checkpoint does not record how its images were normalised: add --data to store that");
    weights_warn(weights, program_note, nullptr);
    init_print(weights);
    printf("%s\n", save);
    return program_flush();
}

static enum status run(const struct option_values *options)
{
    struct weights weights = {.model = nullptr};
    const enum status status = convert(options, &weights);
    weights_release(&weights);
    return status;
}

static const struct need needs[] = {
    {.key = "init", .message = "--init is missing: pass --init=CHECKPOINT"},
    {.key = "save", .message = "--save is missing: pass --save=FILE" WEIGHTS_ENDING},
    {.key = nullptr},
};

int cmd_convert(int argc, char **argv)
{
    program_set_needs(needs);
    return program_main(head, OPTION_TABLES(init_options, options_table), argc, argv, run);
}
