// Package overlay defines heddle's domain types: nodes, networks, leases, endpoints and services,
// the signed statements about them, and the requests and responses of the API. It also validates
// them and verifies the signatures. The API client is in
// [github.com/heddle-net/heddle/overlay/local].
//
// The package is pure: it uses no goroutines, clock, randomness or I/O, and takes times, IDs and
// keys as arguments. It imports only the standard library and package immutable, so any other
// package may import it.
//
// In comments, "level N" is the feature level that introduced a field; see [Level].
package overlay
