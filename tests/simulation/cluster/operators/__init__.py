"""The simulation of operators' actions on clusters that share one bucket. It judges only by what clients observe."""
