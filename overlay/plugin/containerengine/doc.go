// Package containerengine synchronizes a host's Docker or Podman engine with heddle. It mirrors the
// cluster's networks into the engine, and keeps the names and endpoints of workloads consistent
// with their containers. It has the client for the engines, one inventory of each engine's containers,
// and the loops that read it; see docs/dev/decisions/0122-one-inventory-for-each-engine.md.
package containerengine

import "github.com/heddle-net/heddle/overlay/plugin/docker"

const (
	// Driver is the name under which heddle serves Docker's network and IPAM driver protocols.
	Driver = "heddle"
	// LabelService is the container label that names the heddle service that the container belongs
	// to.
	LabelService = "heddle.service"

	shortID = 12 // length of an ID as Docker displays it
)

// ProvisionalName returns the temporary name of a network or workload created through Docker's driver
// protocols, which carry no names. It is used until the real name has been read from the engine.
func ProvisionalName(id string) string { return docker.ProvisionalName(id) }
