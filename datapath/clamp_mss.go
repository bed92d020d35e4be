package datapath

// ClampMSS limits the size of TCP packets across a namespace's bridge, by clamping the maximum segment
// size of new connections.
type ClampMSS struct {
	NS    NS
	Owner Owner
	MTU   int
}

func (c ClampMSS) At() LinkKey   { return LinkKey{NS: c.NS} }
func (c ClampMSS) For() Owner    { return c.Owner }
func (ClampMSS) Kind() TableKind { return TableKind{"TCP MSS clamp", "namespace", BeforeLinks} }
