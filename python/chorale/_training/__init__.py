"""Trains a PyTorch model under a method, for chorale.torch.Method and chorale.launch."""
