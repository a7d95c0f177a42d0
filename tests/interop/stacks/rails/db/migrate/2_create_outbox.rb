class CreateOutbox < ActiveRecord::Migration[6.1]
  def up
    # block 1
  end
end
