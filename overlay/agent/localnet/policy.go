package localnet

import "github.com/heddle-net/heddle/overlay"

// SetPolicy replaces a network's policy. nil removes it. The caller runs the policy's tests.
func (n *Networks) SetPolicy(ref string, p *overlay.NetworkPolicy) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	i, err := n.find(ref)
	if err != nil {
		return err
	}
	if err := n.state.Networks[i].CheckPolicy(p); err != nil {
		return err
	}
	next := n.next()
	next.Networks[i].Network = next.Networks[i].WithPolicy(p, next.Revision)
	return n.commit(next)
}
