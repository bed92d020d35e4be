// Package ipam allocates subnets from pools, ranges from subnets for leases, and addresses from
// leases.
//
// The package is pure and deterministic: the same input gives the same result on every node, which
// is the lowest free one. Its cost depends on the number of ranges in use, never on the size of a
// prefix.
package ipam
