// Package overlay defines heddle's domain types: nodes, networks, leases, endpoints and services,
// the signed statements about them, and the requests and responses of the API. It also validates
// them and verifies the signatures. The API client is in
// [github.com/heddle-net/heddle/overlay/local].
//
// This root package holds only the API's types. The code that runs a node's networks is in the
// directories below it, of which the five large ones are:
//
//   - agent owns the node's endpoints, in one event loop.
//   - plan computes the desired state of the kernel, for each network driver.
//   - paths chooses and probes the path to each peer.
//   - dns answers the workloads' DNS queries.
//   - plugin connects Docker, Podman and CNI runtimes.
//
// The package is pure: it uses no goroutines, clock, randomness or I/O, and takes times, IDs and
// keys as arguments. Besides the standard library, it imports only overlay/immutable, overlay/problem
// and internal/legacytext.
//
// In comments, "level N" is the feature level that introduced a field; see [Level].
package overlay
