// Gossip on a ring brings every worker to the mean rank: chorale run -n 5 -- ./gossip
#include <chorale.h>
#include <iostream>
#include <memory>
#include <stdexcept>
#include <vector>

static void check(int status)
{
    if (status < 0)
        throw std::runtime_error(chorale_error());
}

int main()
try {
    chorale_group *group;
    check(chorale_open(nullptr, &group));
    const std::unique_ptr<chorale_group, decltype(&chorale_close)> owner(group, chorale_close);
    std::vector<double> x(1000, chorale_rank(group));
    for (uint64_t step = 0; step < 50; step++) {
        chorale_work *work;
        check(chorale_mix(group, "ring", step, x.data(), x.data(), x.size(), CHORALE_F64, &work));
        // Computation that does not touch x can overlap with the exchange here.
        check(chorale_wait(work, 0));
    }
    std::cout << "rank " << chorale_rank(group) << " has " << x.back() << '\n';
} catch (const std::exception &error) {
    std::cerr << "gossip: " << error.what() << '\n';
    return 1;
}
