"""The schema registry client and Confluent's wire format, shared by the client's serializers and Connect."""
