/* convert.cu - conversions between f32, f16 and bf16. */
#include "comm/cuda/launch.h"

namespace
{

template <typename To, typename From> struct cast {
    To *to;
    const From *from;

    __device__ void vector(size_t i) const
    {
        float v[PACK];
        load_pack(from + i, v);
        store_pack(to + i, v);
    }
    __device__ void element(size_t i) const
    {
        narrow(widen(from[i]), to + i);
    }
};

template <typename To, typename From> int cast_range(cuda_stream stream, To *to, const From *from, size_t count)
{
    const struct array_ref to_array = {to, sizeof *to}, from_array = {from, sizeof *from};
    const bool to_first = sizeof *to < sizeof *from;
    const struct array_ref arrays[] = {to_first ? to_array : from_array, to_first ? from_array : to_array};
    return each_in_span<PACK>(stream, make_span<PACK>(count, arrays), cast<To, From>{to, from});
}

} // namespace

int cuda_cast(cuda_stream stream, enum dtype to_type, void *to, enum dtype from_type, const void *from, size_t count)
{
    return with_wire(to_type, [=](auto to_element) {
        return with_wire(from_type, [=](auto from_element) {
            typedef decltype(to_element) To;
            typedef decltype(from_element) From;
            return cast_range(stream, static_cast<To *>(to), static_cast<const From *>(from), count);
        });
    });
}
