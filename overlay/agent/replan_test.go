package agent

import (
	"context"
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// BenchmarkReplanAmong10000 measures replanning after one of 10,000 remote endpoints changes.
func BenchmarkReplanAmong10000(b *testing.B) {
	env := newFakeEnv()
	first := netip.MustParseAddr("10.20.0.9")
	for i := range 10_000 {
		env.claims = append(env.claims, claim(other, fmt.Sprintf("%032x", i), first.String(), overlay.MAC{2, 1, byte(i >> 16), byte(i >> 8), byte(i)}))
		first = first.Next()
	}
	a, _ := start(b, env)
	if _, err := a.Attach(context.Background(), overlay.AttachRequest{Name: "web", Network: "blue"}); err != nil {
		b.Fatal(err)
	}
	_ = a.do(context.Background(), func(st *state) {
		for i := 0; b.Loop(); i += 7 {
			c := *env.claims[i%len(env.claims)]
			env.claims[i%len(env.claims)] = &c
			st.replan()
		}
	})
}
