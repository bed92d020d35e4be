<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>heddle nodes</short>
  <description>Control plane, gossip, VXLAN and WireGuard between heddle nodes. VXLAN has no authentication, so allow this service only from the addresses of the nodes.</description>
  <port protocol="tcp" port="5377"/>
  <port protocol="tcp" port="5378"/>
  <port protocol="udp" port="4789"/>
  <port protocol="udp" port="5378"/>
  <port protocol="udp" port="5379"/>
  <port protocol="udp" port="5381"/>
</service>
