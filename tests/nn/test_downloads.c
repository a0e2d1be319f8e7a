/* test_downloads.c - data sets in the forms in which they are downloaded, their label files, and PNG and WebP.
 *
 * The shell and the system's tar build each layout from the images a, b and c. An image's width reveals its class, so
 * every label is checked against the pixels that it comes with. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/hash.h"
#include "nn/data/data.h"
#include "nn/data/formats/pack.h"
#include "nn/data/formats/tar_list.h"
#include "nn/data/images/decoder.h"
#include "tests/base/expect.h"
#include "tests/base/folder.h"
#include "tests/nn/support_batch.h"
#include "tests/nn/support_images.h"
#include "tests/nn/support_set.h"

#define GOLDEN CHORALE_SOURCE_DIR "/tests/nn/golden/downloads"
enum { NARROWEST = 16, SIZE = 8 };

TestSuite(downloads, .init = enter_folder, .fini = leave_folder);

/* $A, $B and $C are the classes in sorted order; the development kit numbers them 2, 3 and 1. `flat` writes validation
 * images of the classes C, A, B and A. `tars` writes one tar file per class, in an unsorted order. */
static const char prelude[] =
    "set -e; I=$PWD; G='" GOLDEN "'; A=n01440764 B=n01443537 C=n02119789 V=ILSVRC2012_val_0000000\n"
    "put() { mkdir -p \"$(dirname \"$2\")\"; cp $I/$1 \"$2\"; }\n"
    "classes() { put a $1/$A/$2/2.JPEG; put a $1/$A/$2/10.JPEG; put b $1/$B/$2/1.JPEG; put c $1/$C/$2/1.JPEG; }\n"
    "flat() { put c $1/${V}1.JPEG; put a $1/${V}2.JPEG; put b $1/${V}3.JPEG; put a $1/${V}4.JPEG; }\n"
    "tars() { classes $I/t; mkdir -p $1; for c in $C $A $B; do tar cf $1/$c.tar -C $I/t/$c $(ls -r $I/t/$c); done; }\n"
    "imagenet() { tars $I/u; tar cf ILSVRC2012_img_train.tar -C $I/u $C.tar $A.tar $B.tar; flat $I/v\n"
    "  tar cf ILSVRC2012_img_val.tar -C $I/v ${V}3.JPEG ${V}1.JPEG ${V}4.JPEG ${V}2.JPEG; }\n"
    "lines() { f=$1; shift; mkdir -p $(dirname $f); printf '%s\\n' \"$@\" >$f; }\n"
    "numbers() { lines $1 \"${V}1.JPEG $2\" \"${V}2.JPEG $3\" \"${V}3.JPEG $4\" \"${V}4.JPEG $3\"; }\n"
    "truth() { lines $1/ILSVRC2012_validation_ground_truth.txt 1 2 3 2; }\n"
    "devkit() { truth $1/data; cp $G/$2 $1/data/meta.mat; }\n"
    "solution() { lines LOC_val_solution.csv ImageId,PredictionString \"${V}3,$B 1 2 3 4 \" \"${V}1,$C 1 2 3 4 $C 5 6 "
    "7 8 \""
    " \"${V}2,$A 0 0 9 9 \" \"${V}4,$A 0 0 9 9 \"; }\n"
    "xml() { n=0; for c in $C $A $B $A; do n=$((n + 1)); lines $1/$V$n.xml '<annotation><folder>val</folder>'"
    " \"<source><name>$B</name></source><object><name>$c</name></object></annotation>\"; done; }\n"
    "shard() { put a $I/w/0.$2; put b $I/w/1.$2; put c $I/w/2.$2; for n in 0 1 2; do echo $n >$I/w/$n.$3; done\n"
    "  mkdir -p $(dirname $1); (cd $I; tar cf set/$1 w/0.$2 w/0.$3 w/1.$2 w/1.$3 w/2.$2 w/2.$3); }\n"
    "rm -rf set t u v w; mkdir set; cd set\n";

static void build(const char *script)
{
    struct text all = {};
    for (int c = 0; c < 3 && !file_exists("c"); c++) {
        size_t length = 0;
        uint8_t *jpeg = picture_jpeg(&(struct picture){.width = NARROWEST + c, .height = 12}, &length);
        if (jpeg == nullptr)
            cr_skip_test("built without libjpeg-turbo");
        EXPECT_OK(file_write_atomic((char[]){(char)('a' + c), '\0'}, jpeg, length));
        free(jpeg);
    }
    text_addf(&all, "%s%s", prelude, script);
    cr_assert_eq(system(text_string(&all)), 0, "%s", script);
    text_release(&all);
}

static struct data_facts facts_of(const struct data *data)
{
    struct data_facts facts;
    data_facts(data, &facts);
    return facts;
}

struct layout {
    const char *script;
    size_t train, test; /* train is 0 if the set is refused */
    const char *words;  /* in the notes or the error */
};

static void expect_true_labels(const struct data *data, const char *script)
{
    struct data_scratch *scratch = nullptr;
    EXPECT_OK(data_scratch_open(data, &scratch));
    for (int test = 0; test < 2; test++)
        for (size_t i = 0; i < (test ? data_test_count(data) : data_train_count(data)); i++) {
            int width = 0, height = 0;
            EXPECT_OK(data_check_image(data, scratch, test, i, true, &width, &height));
            cr_expect_eq(data_label(data, test, i), width - NARROWEST, "%s: part %d, image %zu", script, test, i);
        }
    data_scratch_close(scratch);
}

static void expect_layouts(const struct layout *layouts, size_t count)
{
    for (const struct layout *layout = layouts; layout < layouts + count; layout++) {
        struct data *data = nullptr;
        build(layout->script);
        const enum status status = data_open(&(struct data_request){.path = "set", .image_size = SIZE}, &data);
        const char *words = status < 0 ? status_message() : facts_of(data).notes;
        cr_expect_eq(status < 0, layout->train == 0, "%s: %s", layout->script, words);
        cr_expect_not_null(strstr(words, layout->words), "%s: %s", layout->script, words);
        if (status < 0)
            continue;
        cr_expect_eq(data_train_count(data), layout->train, "%s: %s", layout->script, words);
        cr_expect_eq(data_test_count(data), layout->test, "%s: %s", layout->script, words);
        expect_true_labels(data, layout->script);
        data_close(data);
    }
}
#define EXPECT_LAYOUTS(layouts) expect_layouts(layouts, countof(layouts))

Test(downloads, folders_and_tar_files_are_found)
{
    static const struct layout layouts[] = {
        {"classes train; classes validation", 4, 4, ""},
        {"classes train/train; classes val/val", 4, 4, ""},
        {"classes train; classes val; put a train/__MACOSX/$A/._2.JPEG", 4, 4, ""},
        {"classes .; put a __MACOSX/$A/._2.JPEG", 4, 0, "all folders are classes"},
        {"classes Train; classes valid", 4, 4, ""},
        {"classes seg_train; classes seg_test", 4, 4, ""},
        {"classes train; classes valid; flat test", 4, 4, "test images from set/valid"},
        {"classes train; classes validation; classes test; rm test/$A/2.JPEG", 4, 3, "test images from set/test"},
        {"classes train; classes validation; rm -r validation/$B", 4, 0, "is missing here"},
        {"classes .", 4, 0, "all folders are classes"},
        {"classes download/train; classes download/val; touch download.tar.gz", 4, 4, ""},
        {"classes train; flat val", 4, 0, "set/val left out: 4 images without class folders or a usable label file"},
        {"classes train; flat test/unknown", 4, 0, "nothing is evaluated"},
        {"imagenet", 4, 0, "ILSVRC2012_img_val.tar left out"},
        {"imagenet; cp ILSVRC2012_img_train.tar ILSVRC2012_img_train_t3.tar; classes val", 4, 4, ""},
        {"tars train; tars val", 4, 4, ""},
        {"classes $I/t/train; classes $I/t/val; tar cf train.tar -C $I/t ./train; tar cf val.tar -C $I/t val", 4, 4,
         ""},
        {"shard train/0.tar jpg cls; shard train/1.tar jpg cls; shard val/0.tar jpg cls", 6, 3, ""},
        {"shard shards/train-0.tar jpg cls; shard shards/validation-0.tar jpg cls", 3, 3, ""},
        {"shard train.tar jpg cls; classes Train; mkdir train", 3, 0, "no val*.tar"},
    };
    EXPECT_LAYOUTS(layouts);
}

Test(downloads, what_is_not_a_class_does_not_become_one)
{
    static const struct layout layouts[] = {
        {"flat train2017; flat val2017", 0, 0, "not a recognised data set"},
        {"classes val", 0, 0, "not a recognised data set"},
        {"classes one/train; classes two/train", 0, 0, "not a recognised data set"},
        {"classes Train; classes training", 0, 0, "could be the training set"},
        {"shard train/cat.tar jpg json; shard train/dog.tar jpg json", 0, 0, "without .cls"},
        {"flat $I/v; mkdir train; for n in 0 1; do tar cf train/part-$n.tar -C $I/v .; done", 0, 0, "without .cls"},
        {"classes $I/t/train; classes $I/t/val; tar cf all_train.tar -C $I/t .", 0, 0, "are not classes"},
        {"imagenet; cp ILSVRC2012_img_train.tar train.tar", 0, 0, "is also in"},
        {"imagenet; truncate -s 15000 ILSVRC2012_img_train.tar", 0, 0, "is this a complete tar file?"},
        {"lines cifar-10-batches-py/data_batch_1 x; touch cifar-10-python.tar.gz", 0, 0, "CIFAR for Python"},
        {"touch meta train test", 0, 0, "CIFAR for Python"},
        {"lines data/train-0.parquet x", 0, 0, "found Parquet files"},
    };
    EXPECT_LAYOUTS(layouts);
}

#define FLAT "classes train; flat val; "
#define KAGGLE                                                                                                         \
    "for s in val test; do flat ILSVRC/Data/CLS-LOC/$s; done; classes ILSVRC/Data/CLS-LOC/train; "                     \
    "lines ILSVRC/ImageSets/CLS-LOC/val.txt \"${V}1 0\" \"${V}2 1\" \"${V}3 2\"; "

Test(downloads, label_files_give_the_true_classes)
{
    static const struct layout layouts[] = {
        {"imagenet; devkit $I/t/ILSVRC2012_devkit_t12 meta.mat; "
         "tar czf ILSVRC2012_devkit_t12.tar.gz -C $I/t ILSVRC2012_devkit_t12",
         4, 4, "from set/ILSVRC2012_devkit_t12.tar.gz"},
        {"imagenet; devkit ILSVRC2012_devkit_t12 meta-narrow.mat", 4, 4, "ground_truth.txt"},
        {"imagenet; xml val", 4, 4, "test labels from set/val"},
        {FLAT "devkit devkit meta-plain.mat", 4, 4, "ground_truth.txt"},
        {FLAT "truth .; lines map_clsloc.txt \"$C 1 fox\" \"$A 2 tench\" \"$B 3 goldfish\"", 4, 4, "ground_truth.txt"},
        {FLAT "lines imagenet_2012_validation_synset_labels.txt $C $A $B $A; rm val/${V}2.JPEG", 4, 3, "synset_labels"},
        {FLAT "numbers val.txt 2 0 1", 4, 4, "count the sorted classes from 0"},
        {FLAT "numbers meta/val.txt $C $A $B", 4, 4, "meta/val.txt"},
        {FLAT "numbers val.txt 1 2 3; lines train.txt \"$C/1.JPEG 1\" \"$A/2.JPEG 2\" \"train/$B/1.JPEG 3\"", 4, 4,
         "as in the list of training images"},
        {FLAT "numbers val.txt 3 1 2; echo other.JPEG 0 >>val.txt; lines synsets.txt n00000001 $A $B $C", 4, 4,
         "val.txt"},
        {FLAT
         "printf '\\357\\273\\277file;class\\r\\n\"val/%s1.JPEG\";%s\\r\\ntrain/%s2.JPEG;%s' $V $C $V $B >labels.csv",
         4, 1, "3 test images left out (no label)"},
        {FLAT "lines labels.csv ,image,label 0,${V}1.JPEG,$C 1,${V}2.JPEG,$A 2,${V}3.JPEG,$B 3,${V}4.JPEG,", 4, 3,
         "1 test image left out (no label)"},
        {FLAT "lines val.csv Title '' 'Label;id;File_Name' \"$B;1;${V}3\" \"$C;2;${V}1\"", 4, 2, "val.csv"},
        {FLAT "numbers val.txt 2.0 0.0 1.0", 4, 4, "count the sorted classes from 0"},
        {FLAT "lines labels.csv 'val\\'${V}1.JPEG,$C 'train\\'${V}2.JPEG,$B", 4, 1, "labels.csv"},
        {FLAT "lines val.csv target,path 0,${V}1 1,${V}2 2,${V}3; "
              "lines train.csv target,path 0,$C/1.JPEG 1,$A/2.JPEG 2,$B/1.JPEG",
         4, 3, "as in the list of training"},
        {FLAT "lines labels.csv image,wnid,label ${V}1,$C,fox ${V}2,$A,tench", 4, 2, "labels.csv"},
        {FLAT "solution; rm -r train/$C", 3, 3, "1 test image left out (not of a training class)"},
        {KAGGLE "solution", 4, 4, "LOC_val_solution.csv"},
        {KAGGLE "xml ILSVRC/Annotations/CLS-LOC/val", 4, 4, "Annotations/CLS-LOC/val"},
        {"mkdir tiny; cd tiny; classes train images; put b val/images/val_10.JPEG; put c val/images/val_2.JPEG; "
         "put a test/images/test_0.JPEG; lines wnids.txt $C $A $B; "
         "printf 'val_2.JPEG\\t%s\\t0\\t1\\t2\\t3\\nval_10.JPEG\\t%s\\t0\\t1\\t2\\t3\\n' $C $B "
         ">val/val_annotations.txt",
         4, 2, "val_annotations.txt"},
    };
    EXPECT_LAYOUTS(layouts);
}

Test(downloads, doubtful_labels_are_not_used)
{
    static const struct layout layouts[] = {
        {FLAT "truth .", 4, 0, "put the kit's meta.mat or map_clsloc.txt next to it"},
        {FLAT "truth .; head -c 200 $G/meta.mat >meta.mat", 4, 0, "meta.mat is damaged"},
        {FLAT "numbers val.txt 3 1 2", 4, 0, "the class numbers 1 to 3, not 0 to 2"},
        {FLAT "numbers val.txt 1 2 2", 4, 0, "the class numbers 1 to 2, not 0 to 2"},
        {FLAT "numbers val.txt 0 1 2; lines wnids.txt $C $A $B", 4, 0, "ambiguous"},
        {FLAT "numbers val.txt 2 0 1; mv train/$A train/1; mv train/$B train/2; mv train/$C train/3", 4, 0,
         "named by numbers"},
        {FLAT "numbers val.txt $C $A $B; echo ${V}1 $A >>val.txt", 4, 0, "a second label"},
        {FLAT "numbers val.txt 2.0 0.5 1.0", 4, 0, "labels not used"},
        {FLAT "lines val.txt 2 0 1 0", 4, 0, "line 1 names no class"},
        {FLAT "lines val.txt label $C $A $B $A", 4, 0, "line 1 names no class"},
        {FLAT "lines synset_labels.txt $C $A $B", 4, 0, "has 3 lines"},
        {FLAT "lines synset_labels.txt $A $C $A $B $A", 4, 0, "has 5 lines"},
        {FLAT "lines val.csv ${V}1,0,0,1 ${V}2,1,0,0 ${V}3,2,1,0", 4, 0, "more than an image and its class number"},
        {"classes train; put a val/2.jpg; put b val/10.jpg; lines val.txt $A $B", 4, 0, "has no image names"},
        {"classes train; flat test; solution; numbers labels.txt 0 1 2", 4, 0, "set/test left out"},
        {KAGGLE, 4, 0, "nothing is evaluated"},
    };
    EXPECT_LAYOUTS(layouts);
}

/* A hash of what training and evaluation feed to the network. */
static uint64_t inputs_of(const char *path, int size)
{
    static float image[3 * 32 * 32];
    struct data *data = open_set(path, size);
    const struct data_order order = {.seed = 1, .samples = data_train_count(data), .workers = 1, .batch = 1};
    uint64_t hash = facts_of(data).hash;
    for (size_t k = 0; k < 2 * order.samples + data_test_count(data); k++) {
        int count = 1;
        int32_t label = 0;
        EXPECT_OK(k < 2 * order.samples ? data_train_batch(data, &order, k, 0, image, &label)
                                        : data_test_batch(data, k - 2 * order.samples, 1, &count, image, &label));
        hash = hash_bytes(hash_bytes(hash, image, sizeof(float) * 3 * (size_t)(size * size)), &label, sizeof label);
    }
    data_close(data);
    return hash;
}

Test(downloads, a_tar_of_tars_trains_like_its_unpacked_folders)
{
    struct tar_list list;
    build("classes train; cp $I/b train/$A/2.JPEG; put a val/$A/${V}2.JPEG; put a val/$A/${V}4.JPEG; "
          "put b val/$B/${V}3.JPEG; put c val/$C/${V}1.JPEG");
    const uint64_t unpacked = inputs_of("set", SIZE);
    build("imagenet; solution; cp $I/b $I/t/$A/2.JPEG; tar cf $I/u/$A.tar -C $I/t/$A 2.JPEG 10.JPEG; "
          "tar cf ILSVRC2012_img_train.tar -C $I/u $B.tar $C.tar $A.tar");
    cr_expect_eq(inputs_of("set", SIZE), unpacked);
    EXPECT_OK(tar_list("set/ILSVRC2012_img_train.tar", nullptr, nullptr, &list));
    cr_expect(!list.scanned && list.images == 4);
    cr_expect_eq(inputs_of("set", SIZE), unpacked, "from the cached lists");
}

static void expect_pack_like_source(int packed_size, const int *sizes)
{
    struct pack_written written;
    struct data *data = open_set("set", packed_size);
    EXPECT_OK(pack_write(data, "set.pack", &written));
    data_close(data);
    data = open_set("set.pack", packed_size);
    EXPECT_OK(pack_write(data, "again.pack", &written));
    data_close(data);
    for (; *sizes > 0; sizes++) {
        cr_expect_eq(inputs_of("set.pack", *sizes), inputs_of("set", *sizes), "%d pixels", *sizes);
        cr_expect_eq(inputs_of("again.pack", *sizes), inputs_of("set", *sizes), "%d pixels", *sizes);
    }
}

Test(downloads, a_pack_of_idx_files_trains_like_them_at_any_size)
{
    build("for p in train t10k; do printf '\\0\\0\\10\\1\\0\\0\\0\\2\\0\\1' >$p-labels-idx1-ubyte; "
          "{ printf '\\0\\0\\10\\3\\0\\0\\0\\2\\0\\0\\0\\20\\0\\0\\0\\14'; head -c 384 $I/a; } >$p-images-idx3-ubyte; "
          "done");
    expect_pack_like_source(SIZE, (const int[]){8, 11, 12, 16, 32, 0});
}

Test(downloads, a_pack_of_unscaled_photographs_trains_like_them)
{
    build("");
    for (unsigned k = 0; k < 6; k++) {
        char name[32];
        size_t length = 0;
        uint8_t *jpeg = picture_jpeg(&(struct picture){.width = 20, .height = 20, .seed = k}, &length);
        (void)snprintf(name, sizeof name, "set/%s/c%u", k < 4 ? "train" : "val", k % 2);
        EXPECT_OK(folder_create(name));
        (void)snprintf(name + strlen(name), sizeof name - strlen(name), "/%u.jpg", k);
        EXPECT_OK(file_write_atomic(name, jpeg, length));
        free(jpeg);
    }
    expect_pack_like_source(20, (const int[]){11, 16, 20, 32, 0});
}

/* ---- PNG and WebP ---- */

static void need_png_and_webp(void)
{
    if (!decoder_has(IMAGE_PNG) || !decoder_has(IMAGE_WEBP))
        cr_skip_test("built without libpng or libwebp");
}

static uint8_t *golden(const char *name, const char *ending, size_t *length)
{
    char path[4096], *bytes = nullptr;
    (void)snprintf(path, sizeof path, GOLDEN "/%s%s", name, ending);
    cr_assert_eq(file_read(path, 1 << 16, &bytes, length), STATUS_OK, "%s", status_message());
    return (uint8_t *)bytes;
}

Test(downloads, png_and_webp_equal_pillow_and_truncation_is_noticed)
{
    static const char *const names[] = {"rgb.png",     "rgba.png",       "grey.png",   "grey-alpha.png", "bits.png",
                                        "palette.png", "interlaced.png", "lossy.webp", "lossless.webp",  "alpha.webp"};
    const struct view view = {
        .left = 2, .top = 1, .width = 11, .height = 9, .out_width = 6, .out_height = 6, .size = 6};
    struct decoder *decoder = nullptr;
    need_png_and_webp();
    EXPECT_OK(decoder_open(false, &decoder));
    for (size_t k = 0; k < countof(names); k++) {
        size_t length = 0, pixels = 0;
        uint8_t *file = golden(names[k], "", &length), *wanted = golden(names[k], ".rgb", &pixels), rgb[6 * 6 * 3];
        int width = 0, height = 0;
        for (size_t cut = 12; cut < length; cut++)
            cr_assert_eq(decoder_begin(decoder, file, cut, &width, &height), STATUS_FORMAT, "%s: %zu", names[k], cut);
        cr_assert_eq(decoder_begin(decoder, file, length, &width, &height), STATUS_OK, "%s", status_message());
        cr_assert(width == 15 && height == 11 && pixels == sizeof rgb);
        EXPECT_OK(decoder_view(decoder, &view, true, rgb));
        cr_expect_arr_eq(rgb, wanted, sizeof rgb, "%s", names[k]);
        free(file);
        free(wanted);
    }
    decoder_close(decoder);
}

/* Count the training images that decode. */
static size_t decodable(int rules)
{
    struct data *data = nullptr;
    struct data_scratch *scratch = nullptr;
    size_t good = 0;
    int width = 0, height = 0;
    cr_assert_eq(data_open(&(struct data_request){.path = "set", .image_size = SIZE, .rules = rules}, &data), STATUS_OK,
                 "%s", status_message());
    EXPECT_OK(data_scratch_open(data, &scratch));
    for (size_t i = 0; i < data_train_count(data); i++)
        good += data_check_image(data, scratch, false, i, true, &width, &height) == STATUS_OK;
    data_scratch_close(scratch);
    data_close(data);
    return good;
}

Test(downloads, content_selects_the_decoder_unless_the_rules_are_old)
{
    need_png_and_webp();
    build("classes train; cp $G/rgb.png train/$A/png.JPEG; cp $G/lossy.webp train/$A/webp.PNG; cp $I/a "
          "train/$A/jpeg.webp");
    cr_expect_eq(decodable(0), 7);
    cr_expect_eq(decodable(DATA_RULES_JPEG), 4);
    build("mkdir $I/w; cd $I/w; cp $G/rgb.png 1.png; cp $G/lossy.webp 2.webp; cp $I/a 3.jpg; echo mask >3.png; "
          "echo mask >1.seg.png; for n in 1 2 3; do echo 0 >$n.cls; done; tar cf $I/set/train.tar *");
    cr_expect_eq(decodable(0), 3);
    cr_expect_eq(decodable(DATA_RULES_JPEG), 1);
}
