/* copies.c - see copies.h. */
#include "nn/data/copies.h"

#include <math.h>
#include <stdlib.h>

#include "base/memory.h"
#include "base/rng.h"

enum {
    MOST_CLASSES = 64,
    MOST_IMAGES = 8192, /* No further class is read after so many images, or after MOST_BYTES. */
    MOST_BYTES = 128 << 20,
    OF_CLASS = 1024, /* the most images of one class and part */
    CONVINCING_COPIES = 10
};
constexpr double TOLERATED_SHARE = 0.1;

struct hashed {
    uint64_t hash;
    size_t index;
};

/* The sample of one class in one part. */
struct sample {
    struct hashed image[OF_CLASS];
    size_t count;
    size_t all; /* the images of the class */
};

struct search {
    const struct data *data;
    struct data_scratch *scratch;
    struct sample trained, tested;
    size_t images, bytes;               /* that were read */
    size_t tests;                       /* in the samples */
    uint64_t copied[CONVINCING_COPIES]; /* the first distinct hashes of copies */
    size_t copies;                      /* elements of `copied` */
    double all_copies;                  /* an estimate of the copies among `tests`, had all training images been read */
    size_t copy, original;              /* an example */
};

/* Hash evenly spaced images of a class. */
static void take_sample(struct search *search, bool test, int32_t label, struct sample *sample)
{
    const size_t count = test ? data_test_count(search->data) : data_train_count(search->data);
    sample->count = sample->all = 0;
    for (size_t index = 0; index < count; index++)
        sample->all += data_label(search->data, test, index) == label;
    if (sample->all == 0)
        return;
    const size_t stride = 1 + (sample->all - 1) / OF_CLASS;
    for (size_t index = 0, seen = 0; index < count; index++) {
        struct hashed image = {.index = index};
        size_t bytes = 0;
        if (data_label(search->data, test, index) != label || seen++ % stride != 0)
            continue;
        if (data_hash_image(search->data, search->scratch, test, index, &image.hash, &bytes) >= 0)
            sample->image[sample->count++] = image;
        search->images++;
        search->bytes += bytes;
    }
}

/* An image that makes up much of its class is a placeholder or a fixed pattern. Any split has it on both sides. */
static const struct hashed *original_of(const struct sample *trained, uint64_t hash)
{
    const struct hashed *original = nullptr;
    size_t equal = 0;
    for (size_t k = 0; k < trained->count; k++) {
        if (trained->image[k].hash == hash) {
            original = &trained->image[k];
            equal++;
        }
    }
    const bool is_pattern = equal > 1 && 10 * equal > trained->count;
    return is_pattern ? nullptr : original;
}

static void add_distinct(struct search *search, uint64_t hash)
{
    for (size_t k = 0; k < search->copies; k++)
        if (search->copied[k] == hash)
            return;
    if (search->copies < CONVINCING_COPIES)
        search->copied[search->copies++] = hash;
}

static void compare_class(struct search *search, int32_t label)
{
    take_sample(search, true, label, &search->tested);
    if (search->tested.count == 0)
        return;
    take_sample(search, false, label, &search->trained);
    search->tests += search->tested.count;
    for (size_t k = 0; k < search->tested.count; k++) {
        const struct hashed *original = original_of(&search->trained, search->tested.image[k].hash);
        if (original == nullptr)
            continue;
        add_distinct(search, original->hash);
        search->all_copies += (double)search->trained.all / (double)search->trained.count;
        search->copy = search->tested.image[k].index;
        search->original = original->index;
    }
}

static enum status refuse(const struct search *search)
{
    struct data_facts facts;
    struct text copy = {}, original = {};
    data_facts(search->data, &facts);
    data_name(search->data, true, search->copy, &copy);
    data_name(search->data, false, search->original, &original);
    const double percent = fmin(100, 100 * search->all_copies / (double)search->tests);
    const enum status status = fail(STATUS_REFUSED,
                                    "data %s: about %.0f %% of the test images are copies of training images, such as "
                                    "%s of %s: remove the copies" DATA_ACCEPT,
                                    facts.path, percent, text_string(&copy), text_string(&original));
    text_release(&copy);
    text_release(&original);
    return status;
}

static enum status search_classes(struct search *search)
{
    const size_t classes = (size_t)data_classes(search->data);
    const uint64_t key = rng_key(0, "copies", 0, 0);
    TRY(data_scratch_open(search->data, &search->scratch));
    for (size_t k = 0; k < classes && k < MOST_CLASSES && search->images < MOST_IMAGES && search->bytes < MOST_BYTES;
         k++)
        compare_class(search, (int32_t)rng_permute(key, classes, k));
    const bool are_many = search->all_copies > TOLERATED_SHARE * (double)search->tests;
    return are_many && search->copies == CONVINCING_COPIES ? refuse(search) : STATUS_OK;
}

enum status data_check_copies(const struct data *data)
{
    struct search *search = nullptr;
    TRY(NEW(search, 1));
    search->data = data;
    const enum status status = search_classes(search);
    data_scratch_close(search->scratch);
    free(search);
    return status;
}
