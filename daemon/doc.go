// Package daemon assembles heddle's components into the process that runs on every node. It starts
// them in order, and stops them in reverse. Package config reads the configuration file.
//
// A Daemon serves the local API, and leaves containers and the Docker plugin to its engines. Its core
// holds the components that last as long as the process, such as the store, the kernel reconciler and
// the DNS resolver. Its membership tracks which cluster the node is in and implements init, join,
// leave, recover and restore. A member holds the components that run only in a cluster, and its role
// runs the manager, if the node is one.
package daemon

import "github.com/heddle-net/heddle/daemon/config"

// Config is the daemon's configuration.
type Config = config.Config
