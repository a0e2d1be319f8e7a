cmake_minimum_required(VERSION 4.4)
project(example C CXX)
find_package(chorale 0.1 REQUIRED)

add_executable(sum sum.c)
target_link_libraries(sum PRIVATE chorale::chorale)

add_executable(gossip gossip.cpp)
target_link_libraries(gossip PRIVATE chorale::chorale)
