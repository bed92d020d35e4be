package metrics

var (
	dnsAnswers = durations("name_answer",
		"Time to answer workloads' DNS queries, by the source of the answer: \"heddle\", or \"others\" for upstream resolvers.",
		"source")
	dnsFailures = counter("name_failures",
		"Failed DNS queries from workloads: \"partial\" while this node's records are incomplete, \"unanswered\" by the upstream resolvers, or over the per-workload \"limit\".",
		"reason")
)

// readDNS collects the DNS server's metrics.
func (r *scrape) readDNS(n Node) {
	stats := n.Resolver.Stats()
	r.addHistogram(dnsAnswers, stats.Own, "heddle")
	r.addHistogram(dnsAnswers, stats.Forwarded, "others")
	r.add(dnsFailures, float64(stats.Partial), "partial")
	r.add(dnsFailures, float64(stats.Unanswered), "unanswered")
	r.add(dnsFailures, float64(stats.Dropped), "limit")
}
