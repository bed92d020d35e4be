package observed

// Engine is what a container's engine reports about its networks.
type Engine struct{}
