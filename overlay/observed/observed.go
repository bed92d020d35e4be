// Package observed describes what heddle has seen of a workload, as opposed to what it has configured:
// its interfaces and routes, and its engine's order of networks. A container may have interfaces,
// routes and names from other drivers, and may change them itself.
//
// The agent holds one Workload for each namespace. Values are immutable.
package observed

// Workload is what is known about one network namespace. In the zero value, nothing is known yet.
type Workload struct {
	Kernel Kernel
	Engine Engine
}
