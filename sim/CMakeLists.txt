chorale_layer(sim LINK chorale_algos chorale_base Threads::Threads m)
