// Package containerengine keeps a host's container engine in step with heddle: the engine's
// networks with those of the cluster, and the names and places of workloads with the containers
// that they are.
package containerengine

const (
	// Driver is the name under which heddle serves Docker's network and IPAM driver protocols.
	Driver = "heddle"
	// LabelService names, on a container, the heddle service that it belongs to.
	LabelService = "heddle.service"

	shortID = 12 // what Docker shows of an ID
)

// Provisional is what a network or workload is called that came by Docker's protocols, which have
// no names, until the engine has told its name.
func Provisional(id string) string { return "docker-" + id[:min(len(id), shortID)] }
