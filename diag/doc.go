// Package diag has no code of its own. Its subpackages tell an operator what a node is doing, and what
// is wrong with it:
//
//   - judge decides what is a problem, and problems keeps a node's list and merges those of a cluster.
//     inspection shares the costly part of that list among its readers.
//   - failing finds the connections that keep failing, and trace explains them.
//   - doctor, trace and support implement `heddle doctor`, `heddle trace` and the support bundle.
//   - metrics exports Prometheus metrics.
//   - dashboard serves the web dashboard, whose service map shows the traffic that meter samples.
//   - capacity reads how full the kernel's tables are.
//
// The type of a problem and its codes are in overlay/problem, so that lower layers can report one.
package diag
