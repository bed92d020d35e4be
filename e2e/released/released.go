// Package released identifies the latest release. The tests upgrade from it and downgrade to it.
package released

const (
	Commit = "70a99a4426e9b68d84ed04ff94dc8e83bf4bf8a2"
	Level  = 9 // the highest feature level that it supports
)
